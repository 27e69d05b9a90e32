//! Tests cluster downgrades: from etcd 3.8 to 3.7 (this version), and from 3.7 to etcd 3.6.

use quorate_core::internal::interface::Input;
use quorate_core::{Index, MemberId};
use quorate_proto::membershippb::DowngradeInfoSetRequest;

use super::cluster::Cluster;

impl Cluster {
    fn downgrade_to(&mut self, version: &str) {
        let ver = version.to_owned();
        let set = DowngradeInfoSetRequest { enabled: true, ver };
        self.apply(self.leader(), |it| it.downgrade_info_set = Some(set));
    }

    fn is_downgrading(&self) -> bool {
        let downgrade = self.status(self.leader()).downgrade;
        downgrade.is_some_and(|downgrade| downgrade.enabled)
    }

    /// Tells the leader which etcd version each of its two followers runs.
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
    let (mut cluster, leader) = Cluster::with_leader(3);
    let (other, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.report_versions([(other, "3.7.1"), (last, "3.8.0")]);
    cluster.downgrade_to("3.7.0");
    cluster.run_steps(1000);
    assert!(cluster.is_downgrading(), "one member still runs 3.8");
    cluster.report_versions([(other, "3.7.1"), (last, "3.7.4")]);
    cluster.run_until("the end of the downgrade", |it| !it.is_downgrading());
}

#[test]
fn cluster_version_is_set_with_a_v2_request_while_a_member_runs_etcd_3_4() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let (other, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let version = |it: &Cluster| it.status(leader).cluster_version;
    let first = cluster.status(leader).last.0.next();
    cluster.report_versions([(other, "3.4.16"), (last, "3.5.0")]);
    cluster.run_until("version 3.4", |it| version(it).as_deref() == Some("3.4.0"));
    for (_, entry) in cluster.disks[&leader].entries.range(first.0..) {
        let request = quorate_core::apply::entry::read(entry.payload()).unwrap();
        assert!(request.is_none_or(|request| request.cluster_version_set.is_none()));
    }
    cluster.report_versions([(other, "3.5.0"), (last, "3.5.0")]);
    cluster.run_until("version 3.5", |it| version(it).as_deref() == Some("3.5.0"));
}

#[test]
fn downgrade_readiness_is_recorded_in_the_wal_and_survives_restart() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "value").unwrap();
    assert_eq!(cluster.disks[&1].snapshot_record, None);
    cluster.downgrade_to("3.6.0");
    cluster.run_until("the member is ready to downgrade", |it| {
        it.status(1).is_ready_for_downgrade
    });
    // etcd 3.6 replays the WAL from the last snapshot record, so all entries written by 3.7 must
    // precede that record.
    let record = cluster.disks[&1].snapshot_record.as_ref().unwrap();
    let entries = &cluster.disks[&1].entries;
    let after: Vec<_> = entries.range(record.index.0 + 1..).collect();
    assert!(record.index > Index(0) && after.is_empty(), "{after:?}");
    assert_eq!(cluster.status(1).cluster_version.as_deref(), Some("3.6.0"));
    cluster.restart(1);
    assert!(cluster.status(1).is_ready_for_downgrade);
}

#[test]
fn a_required_checkpoint_that_fails_is_retried_with_backoff() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "value").unwrap();
    cluster.failing_checkpoints = 100;
    cluster.downgrade_to("3.6.0");
    cluster.run_until("the first attempt", |it| !it.checkpoints.is_empty());
    // Run for ten simulated seconds. Retries are due one, three and seven seconds after the first
    // attempt, which makes four attempts in total.
    cluster.run_steps(1000);
    assert_eq!(cluster.checkpoints.len(), 4);
    cluster.failing_checkpoints = 0;
    cluster.run_until("the retry", |it| it.status(1).is_ready_for_downgrade);
}
