//! Tests of the `Maintenance.Hash` RPC.

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::Member;

use crate::downgrade::wait_for_storage_version;

#[tokio::test]
async fn the_hash_survives_a_restart() {
    let hash = async |member: &Member| {
        // The hash includes the cluster version, which is set shortly after the member first
        // starts. The storage version is derived from the cluster version, so once the member
        // reports a storage version, the cluster version is set too.
        wait_for_storage_version(member, "3.7.0").await;
        let response = member.maintenance().hash(pb::HashRequest {}).await;
        response.unwrap().into_inner().hash
    };
    let mut member = Member::single().started();
    member.put("k", "").await;
    let before = hash(&member).await;
    member.terminate();
    member.start();
    assert_eq!(hash(&member).await, before, "after SIGTERM");
    member.kill();
    member.start();
    assert_eq!(hash(&member).await, before, "after SIGKILL");
}
