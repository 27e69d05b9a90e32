//! Tests migration from data directories written by real etcd 3.4 and 3.5.
//! `data/migration/README.md` explains how to generate the fixtures.

use std::collections::BTreeMap;
use std::io::Read as _;

use quorate_core::files::checkpoint::{
    self, Contents, DATABASE, DIRECTORY, Freshness, MemberRecord, SnapshotFileWriter,
};
use quorate_core::files::wal;
use quorate_core::machine::node::{LogContents, Recovered};
use quorate_core::machine::replica::{self, OpenError, Opened, Replica, Work, open_with};
use quorate_core::maintenance::offline::{self, Survivor};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::types::{Index, MemberId, Term};
use quorate_core::protocol::interface::{Input, Write};
use quorate_core::state::apply::Correction;
use quorate_core::state::apply::v2_data::V2Policy;
use quorate_core::store::lease;
use quorate_core::testing::TestDisk;
use quorate_proto::raftpb::{self, ConfChange, ConfChangeType, ConfState, Entry, HardState};
use quorate_proto::{decode, snappb};

use super::cluster::{Cluster, Disk, member};
use super::members::add;

pub(crate) const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

struct Fixture {
    name: &'static str,
    db: &'static [u8],
    wal: &'static [u8],
    snap: Option<&'static [u8]>,
    /// The member list that etcd reported for these files, one member per line.
    members: &'static str,
}

macro_rules! fixture {
    ($name:literal $(, $snap:literal)?) => {
        Fixture {
            name: $name,
            db: include_bytes!(concat!("../data/migration/", $name, "/db.gz")),
            wal: include_bytes!(concat!("../data/migration/", $name, "/wal.gz")),
            snap: fixture!(@snap $name $($snap)?),
            members: include_str!(concat!("../data/migration/", $name, "/members.txt")),
        }
    };
    (@snap $name:literal) => { None };
    (@snap $name:literal $snap:literal) => {
        Some(include_bytes!(concat!("../data/migration/", $name, "/", $snap)))
    };
}

const PROMOTED_3_4: Fixture = fixture!("3.4-promoted");
const RESTORED_3_4: Fixture = fixture!("3.4-restored", "snap.gz");
const PROMOTED: Fixture = fixture!("3.5-promoted");
const SNAPSHOTTED: Fixture = fixture!("3.5-snapshotted", "snap.gz");
const UPGRADED: Fixture = fixture!("3.5-upgraded", "snap.gz");
const ALL: [Fixture; 9] = [
    PROMOTED_3_4,
    fixture!("3.4-snapshotted", "snap.gz"),
    RESTORED_3_4,
    fixture!("3.4-forced", "snap.gz"),
    PROMOTED,
    SNAPSHOTTED,
    fixture!("3.5-restored", "snap.gz"),
    fixture!("3.5-forced", "snap.gz"),
    UPGRADED,
];

impl Fixture {
    fn disk(&self) -> TestDisk {
        let disk = self.disk_without_snap();
        if let Some(file) = self.snap {
            let raftpb::SnapshotMetadata { term, index, .. } = self.snapshot().metadata;
            let path = format!("{DIRECTORY}/{term:016x}-{index:016x}.snap");
            disk.put(&path, &gunzip(file));
        }
        disk
    }

    fn disk_without_snap(&self) -> TestDisk {
        let disk = TestDisk::default();
        disk.put(DATABASE, &gunzip(self.db));
        disk.put(SEGMENT, &gunzip(self.wal));
        disk
    }

    fn snapshot(&self) -> raftpb::Snapshot {
        let file: snappb::Snapshot = decode(gunzip(self.snap.unwrap())).unwrap();
        decode(file.data).unwrap()
    }

    fn members(&self) -> Vec<MemberRecord> {
        let parse = |line: &str| {
            let cells: Vec<_> = line.split(", ").collect();
            MemberRecord {
                id: MemberId(u64::from_str_radix(cells[0], 16).unwrap()),
                name: cells[2].to_owned(),
                peer_urls: vec![cells[3].to_owned()],
                client_urls: vec![cells[4].to_owned()],
                is_learner: cells[5] == "true",
            }
        };
        let mut members: Vec<_> = self.members.lines().map(parse).collect();
        members.sort_by_key(|member| member.id);
        members
    }

    fn conf_state(&self) -> ConfState {
        let voters = self.members().into_iter().map(|member| member.id.0);
        ConfState::simple(voters.collect(), Vec::new())
    }

    fn id(&self, name: &str) -> MemberId {
        let mut members = self.members().into_iter();
        members.find(|member| member.name == name).unwrap().id
    }
}

pub(crate) fn gunzip(compressed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(compressed);
    decoder.read_to_end(&mut bytes).unwrap();
    bytes
}

fn files(disk: &TestDisk) -> [BTreeMap<String, Vec<u8>>; 2] {
    [disk.files(DIRECTORY), disk.files("member/wal")]
}

fn contents(disk: &mut TestDisk) -> Contents {
    let file = disk.open(DATABASE).unwrap().read().unwrap();
    checkpoint::load(file).unwrap().contents
}

fn rewrite(disk: &mut TestDisk, change: impl FnOnce(&mut Contents)) {
    let file = disk.open(DATABASE).unwrap().read().unwrap();
    let checkpoint::Loaded { mut contents, rows } = checkpoint::load(file).unwrap();
    change(&mut contents);
    let file = disk.create(DATABASE, 0).unwrap();
    checkpoint::write_database(file, &contents, rows.map(Result::unwrap)).unwrap();
}

fn options() -> wal::Options {
    wal::Options {
        segment_bytes: 128 << 10,
        ..wal::Options::default()
    }
}

/// Opens `disk`, and discards the v2 key that most fixtures have.
fn open(disk: &TestDisk) -> Result<(Recovered, Replica<TestDisk>), OpenError> {
    match open_with(disk.clone(), options(), V2Policy::Discard)? {
        Opened::Ready(found) => found.recover_state(lease::Config::default(), None),
        _ => panic!("the directory must contain an initialized member"),
    }
}

fn append(replica: &mut Replica<TestDisk>, writes: Vec<Write>) {
    let mut work = writes.into_iter().map(Work::Append).collect();
    replica.append(&mut work).unwrap();
    replica.finish_batch(&mut Vec::new()).unwrap();
}

/// Runs one member, whose peers are down, for several election timeouts.
fn run_without_peers(files: &TestDisk, id: MemberId, recovered: Recovered) -> Cluster {
    let mut cluster = Cluster::new(0);
    let disk = Disk {
        files: files.clone(),
        ..Disk::default()
    };
    cluster.disks.insert(id.0, disk);
    cluster.start(id.0, recovered);
    cluster.run_steps(500);
    assert_eq!(cluster.stopped, BTreeMap::new());
    cluster
}

#[track_caller]
fn assert_runs_with_etcds_members(fixture: &Fixture, disk: &TestDisk) {
    let (name, id) = (fixture.name, fixture.id("n1"));
    let (recovered, _) = open(disk).unwrap_or_else(|error| panic!("{name}: {error}"));
    let cluster = run_without_peers(disk, id, recovered);
    let node = &cluster.nodes[&id.0];
    assert!(
        !node.is_leader(),
        "{name}: one of three voters became leader without a quorum"
    );
    assert_eq!(node.conf_state(), fixture.conf_state(), "{name}");
    let expected = quorate_core::state::member::Membership::restore(fixture.members(), Vec::new());
    assert_eq!(*node.status().members, expected.to_proto(), "{name}");
}

#[test]
fn a_member_runs_with_the_members_that_etcd_listed() {
    for fixture in ALL {
        let disk = fixture.disk();
        assert_runs_with_etcds_members(&fixture, &disk);
        assert_runs_with_etcds_members(&fixture, &disk);
    }
}

#[test]
fn a_health_probe_in_the_wal_of_etcd_3_4_is_not_replayed_as_a_put() {
    let (disk, local_id) = (PROMOTED_3_4.disk(), PROMOTED_3_4.id("n1"));
    let (recovered, _) = open(&disk).unwrap();
    let before = recovered.view().revision();
    let cluster = run_without_peers(&disk, local_id, recovered);
    assert!(
        cluster.status(local_id.0).applied > contents(&mut PROMOTED_3_4.disk()).consistent_index
    );
    assert_eq!(cluster.status(local_id.0).revision, before);
}

#[test]
fn corrections_and_dropped_v2_keys_are_reported() {
    let (recovered, _) = open(&SNAPSHOTTED.disk()).unwrap();
    let report = recovered.reconciliation().unwrap();
    let moved = vec!["http://127.0.0.1:24123".to_owned()];
    for correction in [
        Correction::Voter(SNAPSHOTTED.id("n2")),
        Correction::Voter(SNAPSHOTTED.id("n3")),
        Correction::PeerUrls(SNAPSHOTTED.id("n3"), moved),
    ] {
        assert!(report.corrections.contains(&correction), "{report:?}");
    }
    assert_eq!(report.dropped_v2_keys, ["/flannel"]);

    let (recovered, _) = open(&UPGRADED.disk()).unwrap();
    let corrections = recovered.reconciliation().unwrap().corrections.iter();
    let zombies = corrections.filter(|it| matches!(it, Correction::Zombie(_)));
    assert_eq!(zombies.count(), 3);

    let (recovered, _) = open(&PROMOTED_3_4.disk()).unwrap();
    assert_eq!(recovered.reconciliation().unwrap().corrections, []);
}

#[test]
fn errors_that_survived_an_upgrade_to_etcd_3_6_are_corrected() {
    for fixture in [PROMOTED, SNAPSHOTTED, UPGRADED] {
        let mut disk = fixture.disk();
        rewrite(&mut disk, |contents| {
            contents.storage_version = Some("3.6.0".to_owned());
            contents.cluster_version = Some("3.6.0".to_owned());
        });
        assert_runs_with_etcds_members(&fixture, &disk);
    }
}

#[test]
fn neither_the_bucket_nor_conf_state_overrules_the_raft_log() {
    for fixture in [PROMOTED, SNAPSHOTTED] {
        let (mut disk, local_id) = (fixture.disk(), fixture.id("n1"));
        rewrite(&mut disk, |contents| {
            contents.members.retain(|member| member.id == local_id);
            contents.members_removed = vec![local_id];
            contents.conf_state = ConfState::simple(vec![local_id.0], Vec::new());
        });
        assert_runs_with_etcds_members(&fixture, &disk);
    }
}

#[test]
fn the_snapshot_record_of_etcd_3_5_replaces_a_lost_snap_file() {
    for fixture in [SNAPSHOTTED, fixture!("3.5-forced", "snap.gz")] {
        let (recovered, _) = open(&fixture.disk_without_snap()).unwrap();
        let members = recovered.members();
        let voters = members.iter().filter(|member| !member.is_learner);
        let voters: Vec<_> = voters.map(|member| member.id.0).collect();
        assert_eq!(voters, fixture.conf_state().voters, "{}", fixture.name);
    }
}

/// Tries to open `disk`, asserts that the attempt fails without changing any file, and returns the
/// error. Before the attempt, this function adds the temporary files that a killed etcd leaves
/// behind. A successful recovery would delete those files.
fn open_error(disk: TestDisk) -> String {
    disk.put("member/wal/0.tmp", &[0; 64]);
    disk.put("member/snap/tmp123", b"part of a snapshot");
    let before = files(&disk);
    let error = open(&disk).err().unwrap();
    assert!(files(&disk) == before, "the directory has changed");
    error.to_string()
}

#[test]
fn unknown_membership_is_rejected_without_modifying_files() {
    let error = open_error(RESTORED_3_4.disk_without_snap());
    assert!(error.contains("cannot determine the membership"), "{error}");
    assert!(error.contains("remove this member and add it"), "{error}");
}

#[test]
fn db_file_behind_the_wal_is_rejected_without_modifying_files() {
    let mut disk = SNAPSHOTTED.disk();
    rewrite(&mut disk, |contents| contents.consistent_index = Index(0));
    let error = open_error(disk);
    assert!(error.contains("snap/db ends at index 0"), "{error}");
}

#[test]
fn v2_keys_in_the_snapshot_or_the_wal_are_rejected_without_modifying_files() {
    for fixture in ALL {
        let (disk, name) = (fixture.disk(), fixture.name);
        let before = files(&disk);
        let error = replica::open(disk.clone(), options()).err();
        // A restore leaves the v2 key behind.
        let is_restored = name.ends_with("restored") || name.ends_with("upgraded");
        assert_eq!(error.is_none(), is_restored, "{name}: {error:?}");
        if let Some(error) = error {
            assert!(error.to_string().contains("v2store: /flannel."), "{error}");
            assert_eq!(error.damage(), None, "a rejoin would replace the files");
            assert_eq!(files(&disk), before, "{name}");
        }
    }
}

#[test]
fn v2_store_is_rejected_only_where_etcd_3_6_rejects_it() {
    let check = |keys: &str, users: &str| {
        let auth = format!(r#""enabled":{{"Value":"false"}},"users":{{"Children":{{{users}}}}}"#);
        let namespaces =
            format!(r#""0":{{}},"1":{{"Children":{{{keys}}}}},"2":{{"Children":{{{auth}}}}}"#);
        let json = format!(r#"{{"Root":{{"Children":{{{namespaces}}}}}}}"#);
        let checked = V2Policy::Refuse.check_snapshot(json.as_bytes());
        checked.err().map(|it| it.to_string()).unwrap_or_default()
    };
    assert_eq!(check("", ""), "");
    assert_eq!(check(r#""_hidden":{}"#, ""), "");
    assert!(check(r#""_hidden":{},"a":{}"#, "").contains("v2store: /a."));
    assert!(check("", r#""root":{}"#).contains("v2store: users or roles."));
}

#[test]
fn unapplied_v2_write_is_rejected_without_modifying_files() {
    let mut disk = PROMOTED.disk();
    rewrite(&mut disk, |contents| contents.consistent_index = Index(0));
    let error = open_error(disk);
    assert!(error.contains("cannot apply the Raft log entry"), "{error}");
}

#[test]
fn force_new_cluster_removes_the_real_members_and_the_result_is_checkpointed() {
    for fixture in ALL {
        let (mut disk, local_id) = (fixture.disk(), fixture.id("n1"));
        let (mut recovered, mut replica) = open(&disk).unwrap();
        let forced = recovered.force_new_cluster(local_id, 1).unwrap();
        let ids = fixture.members().into_iter().map(|member| member.id);
        let others: Vec<_> = ids.filter(|id| *id != local_id).collect();
        assert_eq!(forced.removed, others, "{}", fixture.name);
        append(&mut replica, forced.writes);

        let mut cluster = run_without_peers(&disk, local_id, open(&disk).unwrap().0);
        assert_eq!(cluster.read(local_id.0, "key").as_deref(), Some("value"));
        let stored = contents(&mut disk);
        let members = stored.members.iter().map(|member| member.id.0);
        assert_eq!(members.collect::<Vec<_>>(), stored.conf_state.voters);
        // A file that etcd has written counts as complete.
        let freshness = checkpoint::freshness(disk.bytes(DATABASE).into());
        assert_eq!(freshness.unwrap(), Freshness::Unknown, "{}", fixture.name);
    }
}

#[test]
fn recover_sees_the_members_that_etcd_listed() {
    for fixture in ALL {
        let lease = lease::Config::default();
        let survivor = Survivor::read(fixture.disk(), options(), lease, 1, |_, _| true).unwrap();
        let members = &survivor.summary().members;
        assert_eq!(*members, fixture.members(), "{}", fixture.name);
    }
}

#[test]
fn an_offline_upgrade_writes_the_corrected_membership() {
    for fixture in [PROMOTED, SNAPSHOTTED, UPGRADED] {
        let mut disk = fixture.disk();
        let hash = |disk: &TestDisk| {
            let view = open(disk).unwrap().0.view();
            view.hash_kv(view.revision()).unwrap().hash
        };
        let before = hash(&disk);
        offline::reconcile_membership(&mut disk, &options()).unwrap();
        let stored = contents(&mut disk);
        assert_eq!(stored.conf_state, fixture.conf_state());
        assert_eq!(stored.members.len(), 3);
        assert!(stored.members.iter().all(|member| !member.is_learner));
        assert_eq!(hash(&disk), before);
        assert_runs_with_etcds_members(&fixture, &disk);
    }
}

#[test]
fn a_snapshot_from_an_etcd_leader_is_reconciled_and_survives_a_restart() {
    for fixture in [SNAPSHOTTED, fixture!("3.4-snapshotted", "snap.gz")] {
        // Build the snapshot that an etcd leader would send: its `db` file, and a Raft snapshot
        // that holds its v2 store. Both must be at the same index.
        let (snapshot, mut source) = (fixture.snapshot(), fixture.disk());
        let (index, term) = (snapshot.metadata.index, snapshot.metadata.term);
        let conf_state = snapshot.metadata.conf_state.clone();
        rewrite(&mut source, |contents| {
            contents.consistent_index = Index(index);
            contents.members.push(member(99));
        });
        let (from, to) = (fixture.id("n1"), fixture.id("n2"));
        let mut disk = TestDisk::default();
        let lease = lease::Config::default();
        let mut cluster = run_without_peers(&disk, to, Recovered::joining(lease));
        let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(index), 1).unwrap();
        let file = source.open(DATABASE).unwrap().read().unwrap();
        writer.write(&file).unwrap();
        let received =
            replica::load_received_snapshot(&mut disk, writer.finish().unwrap(), lease).unwrap();
        let message = raftpb::Message {
            from: from.0,
            to: to.0,
            term,
            snapshot: Some(snapshot),
            r#type: raftpb::MessageType::MsgSnap as i32,
            ..raftpb::Message::default()
        };
        let input = Input::SnapshotReceived {
            from,
            message,
            snapshot: received,
        };
        cluster.handle(to.0, input);
        cluster.flush(to.0);
        assert_eq!(cluster.discarded_snapshots, 0, "{}", fixture.name);
        assert_eq!(cluster.nodes[&to.0].conf_state(), conf_state);
        let members = cluster.status(to.0).members;

        // Restarting from `disk` needs a WAL file, but the test cluster keeps its WALs in memory.
        // So copy a WAL file from another fixture, and append the snapshot record that member `to`
        // wrote.
        disk.put(SEGMENT, &gunzip(RESTORED_3_4.wal));
        let mut log = wal::recover(disk.clone(), options()).unwrap().wal;
        let written = &cluster.disks[&to.0];
        assert_eq!(written.snapshot_record.as_ref().unwrap().term, Term(term));
        let write = Write {
            snapshot: written.snapshot_record.clone(),
            hard_state: Some(HardState {
                term: 9,
                ..written.hard_state
            }),
            ..Write::default()
        };
        log.append(&write).unwrap();
        log.sync().unwrap();
        let restarted = run_without_peers(&disk, to, open(&disk).unwrap().0);
        assert_eq!(restarted.status(to.0).members, members);
    }
}

/// Returns a Raft log that bootstraps member 1 and then contains `changes`.
fn log_with_changes(changes: &[ConfChange], commit: u64) -> LogContents {
    let first = quorate_core::state::member::bootstrap_change(&member(1));
    let entries = (1..).zip([&first].into_iter().chain(changes));
    let entries = entries.map(|(index, change)| Entry::conf_change(1, index, change));
    LogContents {
        hard_state: HardState {
            term: 1,
            vote: 0,
            commit,
        },
        entries: entries.collect(),
        ..LogContents::default()
    }
}

fn learner(id: u64) -> MemberRecord {
    MemberRecord {
        is_learner: true,
        ..member(id)
    }
}

fn add_learner(id: u64) -> ConfChange {
    let kind = ConfChangeType::ConfChangeAddLearnerNode;
    ConfChange::new(0, kind, id, learner(id).to_json().into())
}

fn promote(id: u64) -> ConfChange {
    let context = format!(r#"{{"id":{id},"isPromote":true}}"#);
    ConfChange::new(0, ConfChangeType::ConfChangeAddNode, id, context.into())
}

/// Recovers a member's state from `log` and an etcd 3.4 `db` file. The file is built with `members`
/// as its member list and `index` as its consistent index.
fn recover(members: Vec<MemberRecord>, index: u64, log: LogContents) -> Result<Recovered, String> {
    let contents = Contents {
        consistent_index: Index(index),
        members,
        ..Contents::default()
    };
    let file = checkpoint::bolt::MemoryFile::default();
    let (file, _) = checkpoint::write_database(file, &contents, std::iter::empty()).unwrap();
    Recovered::from_disk(file.content().ok(), log, lease::Config::default())
        .map_err(|error| error.to_string())
}

#[test]
fn a_second_learner_is_a_member_only_if_etcd_accepted_it() {
    let log = || log_with_changes(&[add_learner(2), add_learner(3)], 3);
    for bucket in [
        vec![member(1), learner(2)],
        vec![member(1), learner(2), learner(3)],
    ] {
        assert_eq!(recover(bucket.clone(), 3, log()).unwrap().members(), bucket);
    }
}

#[test]
fn a_promotion_that_etcd_rejected_after_a_member_update_stays_rejected() {
    let kind = ConfChangeType::ConfChangeUpdateNode;
    let update = ConfChange::new(0, kind, 2, member(2).to_json().into());
    let log = log_with_changes(&[add_learner(2), update, promote(2)], 4);
    let recovered = recover(vec![member(1), member(2)], 4, log).unwrap();
    assert_eq!(recovered.members(), [member(1), learner(2)]);
}

#[test]
fn conf_changes_between_the_commit_index_and_the_consistent_index_apply_once_committed() {
    let log = log_with_changes(&[add_learner(2)], 1);
    let recovered = recover(vec![member(1), learner(2)], 2, log).unwrap();
    assert_eq!(recovered.members(), [member(1)]);
    let cluster = run_without_peers(&TestDisk::default(), MemberId(1), recovered);
    let conf_state = cluster.nodes[&1].conf_state();
    assert_eq!(conf_state, ConfState::simple(vec![1], vec![2]));
}

#[test]
fn a_wal_that_ends_before_other_voters_joined_does_not_make_a_sole_voter() {
    let error = recover(vec![member(1), member(2)], 9, log_with_changes(&[], 1)).unwrap_err();
    assert!(error.contains("cannot determine the membership"), "{error}");
}

#[test]
fn a_sole_voter_whose_db_file_is_ahead_of_its_wal_applies_new_writes() {
    let mut recovered = recover(vec![member(1)], 50, log_with_changes(&[], 1)).unwrap();
    let writes = recovered.close_log_gap(MemberId(1), 1);
    assert_eq!(writes[0].snapshot.as_ref().unwrap().index, Index(50));
    let mut cluster = run_without_peers(&TestDisk::default(), MemberId(1), recovered);
    cluster.put(1, "key", "new").unwrap();
    assert_eq!(cluster.read(1, "key").as_deref(), Some("new"));
}

#[test]
fn old_and_new_members_publish_with_a_v2_request_in_a_3_4_cluster() {
    let (disk, local_id) = (PROMOTED_3_4.disk(), PROMOTED_3_4.id("n1"));
    let (mut recovered, _) = open(&disk).unwrap();
    recovered.force_new_cluster(local_id, 1).unwrap();
    let mut cluster = run_without_peers(&disk, local_id, recovered);
    let status = cluster.status(local_id.0);
    assert!(status.is_published);
    assert_eq!(status.members[0].name, format!("m{}", local_id.0));

    // The new member hears from the leader before it has the cluster version.
    cluster.change_members(local_id.0, add(2, true)).unwrap();
    cluster.disks.entry(2).or_default();
    cluster.start(2, Recovered::joining(lease::Config::default()));
    let (member, version) = (local_id, Some("3.4.16".to_owned()));
    cluster.handle(2, Input::PeerVersion { member, version });
    cluster.wait_until_published(2);
    for entry in cluster.disks[&local_id.0].entries.values() {
        let request = quorate_core::state::apply::entry::read(entry.payload()).unwrap();
        assert!(request.is_none_or(|request| request.cluster_member_attr_set.is_none()));
    }
}

#[test]
fn the_wal_of_etcd_3_5_can_be_purged_before_the_first_checkpoint() {
    let (mut disk, id) = (PROMOTED.disk(), PROMOTED.id("n1"));
    let (recovered, mut replica) = open(&disk).unwrap();
    let mut cluster = run_without_peers(&disk, id, recovered);
    let space = quorate_core::protocol::interface::DiskSpace {
        closed_segments: 1 << 20,
        segment_max: 4096,
        ..Default::default()
    };
    cluster.handle(id.0, Input::SpaceMeasured(space));
    cluster.flush(id.0);
    assert_eq!(cluster.checkpoints, []);
    let snapshot = cluster.disks[&id.0].snapshot_record.clone();
    assert_eq!(
        snapshot.as_ref().unwrap().index,
        contents(&mut disk).consistent_index
    );

    // The `db` file has the wrong members, so the next start depends on the new `.snap` file.
    append(
        &mut replica,
        vec![Write {
            snapshot,
            must_sync: true,
            ..Write::default()
        }],
    );
    assert_runs_with_etcds_members(&PROMOTED, &disk);
}
