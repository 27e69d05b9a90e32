//! A leader whose heartbeats arrive, but whose appends do not. All times are virtual.

use quorate_core::primitives::types::MemberId;

use crate::availability::{CUT, SECOND, cluster, mixed_cluster};
use crate::cluster::Cluster;

impl Cluster {
    /// Breaks leader 1's connections to `followers` every five seconds, as stalled streams do.
    fn time_out_streams(&mut self, followers: &[u64], times: u32) {
        for _ in 0..times {
            self.run_for(5 * SECOND);
            for &follower in followers {
                self.set_connected(1, follower, false);
                self.set_connected(1, follower, true);
            }
        }
    }
}

#[test]
fn leader_steps_down_if_no_append_reaches_a_quorum() {
    let mut has_unheard_follower = cluster(3);
    has_unheard_follower.delays.insert((2, 1), CUT);
    for mut cluster in [cluster(3), mixed_cluster(3, &[]), has_unheard_follower] {
        cluster.lost_appends = vec![(1, 2), (1, 3)];
        cluster.start_put(1, "lost", "value");
        cluster.time_out_streams(&[2, 3], 2);
        cluster.run_for(SECOND);
        assert_eq!(cluster.status(2).leader, Some(MemberId(1)));
        cluster.run_for(5 * SECOND);
        assert_ne!(cluster.leader(), 1);
        cluster.put(2, "key", "value").unwrap();
        assert_eq!(cluster.read(3, "key").as_deref(), Some("value"));
    }
}

#[test]
fn leader_steps_down_even_if_the_followers_are_never_connected_at_once() {
    let mut cluster = cluster(3);
    cluster.lost_appends = vec![(1, 2), (1, 3)];
    cluster.start_put(1, "lost", "value");
    for follower in [2, 3, 2, 3] {
        cluster.set_connected(1, follower, true);
        cluster.run_for(SECOND);
        cluster.set_connected(1, follower, false);
        cluster.run_for(3 * SECOND);
    }
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn leader_stays_if_the_followers_could_not_replace_it() {
    let mut cluster = cluster(3);
    cluster.put(1, "key", "value").unwrap();
    let term = cluster.status(1).term;
    // Member 3 stalls, and then goes down.
    cluster.lost_appends = vec![(1, 3)];
    cluster.put(1, "other", "value").unwrap();
    cluster.time_out_streams(&[3], 3);
    cluster.partitioned = vec![3];
    cluster.lost_appends = vec![(1, 2)];
    cluster.run_for(5 * SECOND);
    cluster.start_put(1, "lost", "value");
    cluster.time_out_streams(&[2], 8);
    assert_eq!((cluster.leader(), cluster.status(1).term), (1, term));
    assert_eq!(cluster.read(1, "key").as_deref(), Some("value"));
}

#[test]
fn leader_stays_if_followers_with_hung_disks_lose_one_connection() {
    let mut cluster = cluster(3);
    let term = cluster.status(1).term;
    cluster.stalled_disks = vec![2, 3];
    cluster.start_put(1, "waiting", "value");
    cluster.time_out_streams(&[2, 3], 1);
    cluster.run_for(40 * SECOND);
    assert_eq!((cluster.leader(), cluster.status(1).term), (1, term));
}
