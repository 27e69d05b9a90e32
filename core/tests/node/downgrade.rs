//! Tests cluster downgrades: from etcd 3.8 to 3.7 (this version), and from 3.7 to etcd 3.6.

use std::time::Duration;

use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::primitives::types::{Index, MemberId};
use quorate_core::protocol::interface::{Input, PurgeDelay, Request};
use quorate_proto::membershippb::DowngradeInfoSetRequest;

use super::cluster::Cluster;

impl Cluster {
    fn downgrade_to(&mut self, version: &str) {
        let ver = version.to_owned();
        let set = DowngradeInfoSetRequest { enabled: true, ver };
        self.apply(self.leader(), |it| it.downgrade_info_set = Some(set));
    }

    fn cancel_downgrade(&mut self) {
        let cancel = DowngradeInfoSetRequest::default();
        self.apply(self.leader(), |it| it.downgrade_info_set = Some(cancel));
    }

    fn wait_for_cluster_version(&mut self, version: &str) {
        self.run_until("the cluster version", |it| {
            it.status(it.leader()).cluster_version.as_deref() == Some(version)
        });
    }

    /// Waits until member `id` reports storage version `3.minor`. Returns the version in its file.
    fn wait_for_storage_version(&mut self, id: u64, minor: u64) -> Option<String> {
        self.run_until("the storage version", |it| {
            it.status(id).storage_version == Some((3, minor))
        });
        let file = self.disk(id).files.bytes(DATABASE);
        let contents = checkpoint::load_membership(file.into());
        contents.unwrap().storage_version
    }

    /// Returns a single member whose checkpoint has storage version 3.7.
    fn with_current_storage_version() -> Self {
        let mut cluster = Self::new(1);
        assert_eq!(cluster.status(1).storage_version, None);
        cluster.restart_with(1, |it| it.keeps_storage_version_current = true);
        assert_eq!(cluster.wait_for_storage_version(1, 7).unwrap(), "3.7.0");
        cluster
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
        let request = quorate_core::state::apply::entry::read(entry.payload()).unwrap();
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

#[test]
fn storage_version_is_lowered_only_with_the_checkpoint_and_its_wal_record() {
    let mut cluster = Cluster::with_current_storage_version();
    cluster.failing_checkpoints = 100;
    cluster.downgrade_to("3.6.0");
    cluster.wait_for_cluster_version("3.6.0");
    cluster.run_steps(20);
    assert_eq!(cluster.status(1).storage_version, Some((3, 7)));

    cluster.failing_checkpoints = 0;
    cluster.stalled_disks = vec![1];
    cluster.run_until("the snapshot record", |it| !it.pending_writes.is_empty());
    assert_eq!(cluster.status(1).storage_version, Some((3, 7)));
    assert!(!cluster.status(1).is_ready_for_downgrade);
    cluster.resume_disks();
    assert_eq!(cluster.wait_for_storage_version(1, 6).unwrap(), "3.6.0");
    cluster.restart(1);
    assert_eq!(cluster.status(1).storage_version, Some((3, 6)));
}

#[test]
fn an_old_checkpoint_does_not_count_while_the_wal_has_entries_of_a_newer_version() {
    let mut cluster = Cluster::with_current_storage_version();
    cluster.downgrade_to("3.6.0");
    cluster.wait_for_storage_version(1, 6);
    cluster.failing_checkpoints = 100;
    cluster.cancel_downgrade();
    cluster.wait_for_cluster_version("3.7.0");
    assert_eq!(cluster.status(1).storage_version, None);
    cluster.downgrade_to("3.6.0");
    cluster.wait_for_cluster_version("3.6.0");
    assert_eq!(cluster.status(1).storage_version, None);

    cluster.failing_checkpoints = 0;
    cluster.wait_for_storage_version(1, 6);
    cluster.cancel_downgrade();
    cluster.wait_for_cluster_version("3.7.0");
    cluster.run_steps(5);
    assert_eq!(cluster.status(1).storage_version, Some((3, 7)));
}

#[test]
fn a_downgrade_checkpoint_whose_wal_record_was_lost_is_written_again() {
    let mut cluster = Cluster::with_current_storage_version();
    let (time, bytes) = (Duration::from_secs(600), u64::MAX);
    cluster.restart_with(1, |it| it.purge_delay = PurgeDelay { time, bytes });
    cluster.wait_until_published(1);
    let old_record = cluster.disk(1).snapshot_record.clone();
    cluster.downgrade_to("3.6.0");
    cluster.wait_for_storage_version(1, 6);
    cluster.disk(1).snapshot_record = old_record.clone();
    cluster.restart(1);
    cluster.wait_for_storage_version(1, 6);
    assert_ne!(cluster.disk(1).snapshot_record, old_record);
}

#[test]
fn a_checkpoint_suits_etcd_3_6_while_the_cluster_version_is_undecided_or_older() {
    let mut cluster = Cluster::with_config(3, |it| it.keeps_storage_version_current = true);
    let leader = cluster.leader();
    cluster.call(leader, Request::Checkpoint).unwrap();
    assert_eq!(
        cluster.wait_for_storage_version(leader, 6).unwrap(),
        "3.6.0"
    );
    let (other, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.report_versions([(other, "3.5.0"), (last, "3.5.0")]);
    assert_eq!(cluster.wait_for_storage_version(leader, 5), None);
}
