//! A member with an empty data directory starts next to another cluster that lists its peer URL.

use quorate_testkit::{Cluster, Member, quorate};

async fn replace_host_by_host(mut members: Cluster) {
    members[0].put("old", "v").await;
    let replace = |member: &mut Member| {
        member.wipe().unwrap();
        member.binary = quorate();
        member.args.push("--initial-cluster-token=new".to_owned());
        member.launch();
    };
    replace(&mut members[0]);
    members[0].wait_for_log("a peer belongs to another cluster");
    members[0].wait_for_log("serving peer traffic");
    // A restart before the first election does not make it a member of the old cluster either.
    members[0].terminate();
    members[0].launch();
    replace(&mut members[1]);
    members[1].wait_until_serving().await.unwrap();
    replace(&mut members[2]);
    members.wait_until_serving().await.unwrap();
    for member in members.iter() {
        assert!(!member.has_key("old").await);
    }
}

#[tokio::test]
async fn a_new_token_replaces_a_running_cluster() {
    replace_host_by_host(Cluster::temporary(3).started()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_new_token_replaces_a_running_etcd_cluster() {
    let members = Cluster::temporary(3).map(|mut member| {
        member.binary = std::env::var("ETCD").unwrap().into();
        member
    });
    replace_host_by_host(members.started()).await;
}

#[tokio::test]
async fn an_added_member_never_bootstraps_whatever_its_token() {
    let members = Cluster::temporary(1).with_args(&["--initial-cluster-token=own"]);
    let members = members.started();
    let mut added = Member::temporary(1).joining(&members);
    members[0].add_member(&added, true).await;
    added.initial_cluster_state = "new";
    added.assert_start_fails("start it with --initial-cluster-state=existing");
}
