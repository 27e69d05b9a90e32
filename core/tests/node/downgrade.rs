//! Clusters on their way to an earlier version: from etcd 3.8 to this one, and from this one to etcd 3.6.

use quorate_core::boundary::Input;
use quorate_core::{Index, MemberId};
use quorate_proto::membershippb::DowngradeInfoSetRequest;

use super::cluster::Cluster;

impl Cluster {
    fn downgrade_to(&mut self, version: &str) {
        let leader = self.leader();
        let ver = version.to_owned();
        let ticket = self.propose(leader, |request| {
            request.downgrade_info_set = Some(DowngradeInfoSetRequest { enabled: true, ver });
        });
        self.response(ticket).unwrap();
    }

    fn is_downgrading(&self) -> bool {
        let downgrade = self.status(self.leader()).downgrade;
        downgrade.is_some_and(|downgrade| downgrade.enabled)
    }

    /// The leader hears of the version of all others.
    fn report_versions(&mut self, versions: [(u64, &str); 2]) {
        let leader = self.leader();
        for (id, version) in versions {
            let (member, version) = (MemberId(id), Some(version.to_owned()));
            self.handle(leader, Input::PeerVersion { member, version });
        }
    }
}

#[test]
fn downgrade_to_3_7_completes_when_all_members_run_it() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let (other, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.report_versions([(other, "3.7.1"), (last, "3.8.0")]);
    cluster.downgrade_to("3.7.0");
    for _ in 0..1000 {
        cluster.step();
    }
    assert!(cluster.is_downgrading(), "one is of 3.8");
    cluster.report_versions([(other, "3.7.1"), (last, "3.7.4")]);
    cluster.run_until("the end of the downgrade", |cluster| {
        !cluster.is_downgrading()
    });
}

#[test]
fn downgrade_readiness_is_recorded_in_the_wal_and_survives_restart() {
    let mut cluster = Cluster::new(1);
    let ticket = cluster.put(1, "key", "value");
    cluster.response(ticket).unwrap();
    assert_eq!(cluster.disks[&1].snapshot_record, None);
    cluster.downgrade_to("3.6.0");
    cluster.run_until("it is ready", |cluster| {
        cluster.status(1).is_ready_for_downgrade
    });
    // etcd 3.6 reads the log from its last snapshot record on: everything of 3.7 is before it.
    let record = cluster.disks[&1]
        .snapshot_record
        .as_ref()
        .expect("a record");
    let after: Vec<_> = cluster.disks[&1]
        .entries
        .range(record.index.0 + 1..)
        .collect();
    assert!(record.index > Index(0) && after.is_empty(), "{after:?}");
    assert_eq!(cluster.status(1).cluster_version.as_deref(), Some("3.6.0"));
    cluster.restart(1);
    assert!(cluster.status(1).is_ready_for_downgrade);
}

#[test]
fn a_required_checkpoint_that_fails_is_retried_with_backoff() {
    let mut cluster = Cluster::new(1);
    let ticket = cluster.put(1, "key", "value");
    cluster.response(ticket).unwrap();
    cluster.failing_checkpoints = 100;
    cluster.downgrade_to("3.6.0");
    cluster.run_until("the first attempt", |it| !it.checkpoints.is_empty());
    // Ten simulated seconds, with retries after one, three and seven.
    (0..1000).for_each(|_| cluster.step());
    assert_eq!(cluster.checkpoints.len(), 4);
    cluster.failing_checkpoints = 0;
    cluster.run_until("the retry", |it| it.status(1).is_ready_for_downgrade);
}
