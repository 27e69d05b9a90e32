//! Tests of the `Downgrade` RPC: validating, enabling and canceling a downgrade to the previous
//! minor version.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_testkit::{Cluster, Member, assert_contains, http, wait_until};
use tonic::{Code, Status};

use crate::assert_rejected;

async fn downgrade(
    member: &Member,
    action: DowngradeAction,
    version: &str,
) -> Result<String, Status> {
    let request = pb::DowngradeRequest {
        action: action.into(),
        version: version.to_owned(),
    };
    let response = member.maintenance().downgrade(request).await?;
    Ok(response.into_inner().version)
}

/// Polls the member's status until it reports the storage version `version`.
pub(crate) async fn wait_for_storage_version(member: &Member, version: &str) {
    let is_reached = async || member.status().await.storage_version == version;
    wait_until(&format!("the storage version is {version}"), is_reached).await;
}

#[tokio::test]
async fn downgrade_lowers_the_version_by_one_minor_and_cancel_restores_it() {
    let mut members = Cluster::temporary(3).started();
    for member in members.iter() {
        wait_for_storage_version(member, "3.7.0").await;
    }
    use DowngradeAction::{Cancel, Enable, Validate};
    let malformed = "etcdserver: wrong downgrade target version format";
    let invalid = "etcdserver: invalid downgrade target version";
    for (version, message) in [
        ("", malformed),
        ("x", malformed),
        ("3.5.0", invalid),
        ("3.7.0", invalid),
    ] {
        for action in [Validate, Enable] {
            let result = downgrade(&members[1], action, version).await;
            assert_rejected(result, (Code::InvalidArgument, message));
        }
    }
    // As in etcd, `Cancel` succeeds even if no downgrade is in progress.
    assert_eq!(downgrade(&members[0], Cancel, "").await.unwrap(), "3.7");
    assert_eq!(
        downgrade(&members[0], Validate, "3.6").await.unwrap(),
        "3.7"
    );
    downgrade(&members[1], Enable, "3.6.0").await.unwrap();
    let rejected = downgrade(&members[2], Validate, "3.5.0").await;
    assert!(
        rejected.is_err(),
        "the request fails whether or not the cluster version has changed yet"
    );
    for member in members.iter() {
        member.wait_for_log("The server is ready to downgrade");
        let status = member.status().await;
        assert_eq!(status.storage_version, "3.6.0");
        let expected = pb::DowngradeInfo {
            enabled: true,
            target_version: "3.6.0".to_owned(),
        };
        assert_eq!(status.downgrade_info, Some(expected));
    }
    let rejected = downgrade(&members[2], Enable, "3.5.0").await.unwrap_err();
    assert_eq!(
        rejected.message(),
        "etcdserver: cluster has a downgrade job in progress"
    );

    // The downgrade state survives a restart.
    members[2].terminate();
    members[2].start();
    assert!(members[2].status().await.downgrade_info.unwrap().enabled);
    downgrade(&members[2], Cancel, "").await.unwrap();
    for member in members.iter() {
        wait_for_storage_version(member, "3.7.0").await;
        assert_eq!(
            member.status().await.downgrade_info,
            Some(pb::DowngradeInfo::default())
        );
    }
}

#[tokio::test]
async fn storage_version_stays_until_the_checkpoint_is_written() {
    let member = Member::single().started();
    wait_for_storage_version(&member, "3.7.0").await;
    let obstacle = member.data_dir.join("member/snap/db.tmp");
    std::fs::create_dir_all(obstacle.join("obstacle")).unwrap();
    downgrade(&member, DowngradeAction::Enable, "3.6")
        .await
        .unwrap();
    member.wait_for_log("cannot write a checkpoint");
    assert_eq!(member.status().await.storage_version, "3.7.0");
    for address in [member.client_address(), member.peer_address()] {
        let versions = http::get(&address, "/version").text;
        assert_contains(&versions, r#""etcdcluster":"3.6.0","storage":"3.7.0""#);
    }
    std::fs::remove_dir_all(obstacle).unwrap();
    wait_for_storage_version(&member, "3.6.0").await;
}
