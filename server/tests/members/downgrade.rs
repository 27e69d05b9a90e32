//! Tests of the `Downgrade` RPC: validating, enabling and canceling a downgrade to the previous
//! minor version.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use tonic::{Code, Status};

use crate::cluster::start;
use crate::support::Member;

async fn downgrade(
    member: &Member,
    action: DowngradeAction,
    version: &str,
) -> Result<String, Status> {
    let request = pb::DowngradeRequest {
        action: action.into(),
        version: version.to_owned(),
    };
    let response = member.maintenance().await.downgrade(request).await?;
    Ok(response.into_inner().version)
}

async fn status(member: &Member) -> pb::StatusResponse {
    let mut maintenance = member.maintenance().await;
    let status = maintenance.status(pb::StatusRequest {}).await;
    status.unwrap().into_inner()
}

/// Polls the member's status until it reports the storage version `version`.
async fn wait_for_storage_version(member: &Member, version: &str) {
    loop {
        if status(member).await.storage_version == version {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn downgrade_lowers_the_version_by_one_minor_and_cancel_restores_it() {
    let mut members = Member::cluster(3);
    start(&mut members);
    for member in &members {
        wait_for_storage_version(member, "3.7.0").await;
    }
    use DowngradeAction::{Cancel, Enable, Validate};
    for (version, code, expected_message) in [
        (
            "",
            Code::InvalidArgument,
            "etcdserver: wrong downgrade target version format",
        ),
        (
            "x",
            Code::InvalidArgument,
            "etcdserver: wrong downgrade target version format",
        ),
        (
            "3.5.0",
            Code::InvalidArgument,
            "etcdserver: invalid downgrade target version",
        ),
        (
            "3.7.0",
            Code::InvalidArgument,
            "etcdserver: invalid downgrade target version",
        ),
    ] {
        for action in [Validate, Enable] {
            let rejected = downgrade(&members[1], action, version).await.unwrap_err();
            assert_eq!(
                (rejected.code(), rejected.message()),
                (code, expected_message),
                "{version}"
            );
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
    for member in &members {
        member.wait_for_log("The server is ready to downgrade");
        let status = status(member).await;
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
    assert!(members[2].terminate().success());
    members[2].start();
    assert!(status(&members[2]).await.downgrade_info.unwrap().enabled);
    downgrade(&members[2], Cancel, "").await.unwrap();
    for member in &members {
        wait_for_storage_version(member, "3.7.0").await;
        assert_eq!(
            status(member).await.downgrade_info,
            Some(pb::DowngradeInfo::default())
        );
    }
}
