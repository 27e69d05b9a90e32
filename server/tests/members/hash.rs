//! Tests of the `Maintenance.Hash` RPC.

use quorate_proto::etcdserverpb as pb;

use crate::support::Member;

#[tokio::test]
async fn the_hash_survives_a_restart() {
    let hash = async |member: &Member| {
        // The hash covers the cluster version, which is set shortly after the first start. Wait for
        // it.
        let mut client = member.maintenance().await;
        let mut status = pb::StatusResponse::default();
        while status.storage_version.is_empty() {
            status = client
                .status(pb::StatusRequest {})
                .await
                .unwrap()
                .into_inner();
        }
        client
            .hash(pb::HashRequest {})
            .await
            .unwrap()
            .into_inner()
            .hash
    };
    let mut member = Member::alone();
    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    member.kv().await.put(put).await.unwrap();
    let before = hash(&member).await;
    member.terminate();
    member.start();
    assert_eq!(hash(&member).await, before, "after SIGTERM");
    member.kill();
    member.start();
    assert_eq!(hash(&member).await, before, "after SIGKILL");
}
