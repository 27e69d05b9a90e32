//! Tests of disaster recovery with `--force-new-cluster`: a sole surviving member continues with
//! all data.

use crate::cluster::{add, has, start};
use crate::membership_changes::{member_ids, put};
use crate::support::Member;

const FLAG: &str = "--force-new-cluster";

#[tokio::test]
async fn sole_survivor_keeps_its_data_and_grows_to_three_members() {
    let mut members = Member::cluster(3);
    start(&mut members);
    for number in 0..30 {
        put(&members[number % 3], &format!("key-{number}")).await;
    }
    for member in &mut members {
        member.kill();
    }
    let mut survivor = members.pop().unwrap().with(&[FLAG]);
    drop(members);
    survivor.start();
    assert_eq!(member_ids(&survivor).await.len(), 1);
    for number in 0..30 {
        assert!(
            has(&survivor, &format!("key-{number}"), false).await,
            "{number}"
        );
    }
    put(&survivor, "alone").await;

    // A second start with the flag changes nothing, and the member also restarts normally without
    // the flag.
    survivor.kill();
    survivor.start();
    assert!(has(&survivor, "alone", false).await);
    survivor.terminate();
    survivor.drop_argument(FLAG);
    survivor.start();
    let [survivor_id] = member_ids(&survivor).await[..] else {
        panic!("expected exactly one member");
    };

    let mut members = vec![survivor];
    for number in [7, 8] {
        let mut new = Member::joining(&members, number);
        add(&members[0], &new, false).await;
        new.start();
        members.push(new);
    }
    put(&members[2], "grown").await;
    for member in &members {
        assert!(has(member, "key-29", false).await && has(member, "grown", false).await);
        let ids = member_ids(member).await;
        assert!(ids.len() == 3 && ids.contains(&survivor_id), "{ids:x?}");
    }
}
