//! Tests of disaster recovery with `--force-new-cluster`: a sole surviving member continues with
//! all data.

use quorate_testkit::{Cluster, Member};

use crate::membership_changes::{member_ids, put};

const FLAG: &str = "--force-new-cluster";

#[tokio::test]
async fn sole_survivor_keeps_its_data_and_grows_to_three_members() {
    let mut members = Cluster::temporary(3).started();
    for number in 0..30 {
        put(&members[number % 3], &format!("key-{number}")).await;
    }
    for member in members.iter_mut() {
        member.kill();
    }
    let mut survivor = members.pop().unwrap().with_args(&[FLAG]);
    drop(members);
    survivor.start();
    assert_eq!(member_ids(&survivor).await.len(), 1);
    for number in 0..30 {
        let key = format!("key-{number}");
        assert!(survivor.has_key(&key).await, "{key}");
    }
    put(&survivor, "alone").await;

    // A second start with `--force-new-cluster` loses no data, and a later start without the flag
    // also works.
    survivor.kill();
    survivor.start();
    assert!(survivor.has_key("alone").await);
    survivor.terminate();
    survivor.args.clear();
    survivor.start();
    let [survivor_id] = member_ids(&survivor).await[..] else {
        panic!("expected exactly one member");
    };

    let mut members = vec![survivor];
    for number in [7, 8] {
        let mut new = Member::temporary(number).joining(&members);
        members[0].add_member(&new, false).await;
        new.start();
        members.push(new);
    }
    put(&members[2], "grown").await;
    for member in members.iter() {
        assert!(member.has_key("key-29").await && member.has_key("grown").await);
        let ids = member_ids(member).await;
        assert!(ids.len() == 3 && ids.contains(&survivor_id), "{ids:x?}");
    }
}
