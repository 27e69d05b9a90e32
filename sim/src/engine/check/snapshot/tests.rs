//! Tests that the checkpoint checker detects wrong, damaged and inconsistent checkpoints.

use quorate_core::files::checkpoint::{DATABASE, Job, MemberRecord, STORAGE_VERSION};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::types::{Index, Revision, Term};
use quorate_proto::leasepb::Lease;
use quorate_proto::membershippb;
use quorate_proto::raftpb::ConfState;

use super::*;
use crate::engine::check::fixtures::*;
use crate::runtime::disk::{DiskFaults, SimDisk};
use crate::runtime::random::{Purpose, Stream};

/// Returns a committed Raft log that grants a lease and attaches a key to it, and an MVCC store
/// that holds that key.
fn ledger_and_store() -> (Ledger, Store) {
    let mut store = Store::new();
    store_put(&mut store, "k", "v", 7);
    (ledger_of([grant(7, 9), put_with_lease("k", "v", 7)]), store)
}

fn contents() -> Contents {
    Contents {
        consistent_index: Index(2),
        term: Term(1),
        conf_state: ConfState::simple(vec![1], vec![]),
        storage_version: Some(STORAGE_VERSION.to_owned()),
        members: vec![MemberRecord {
            id: A,
            ..MemberRecord::default()
        }],
        leases: vec![Lease {
            id: 7,
            ttl: 9,
            ..Lease::default()
        }],
        ..Contents::default()
    }
}

fn encode_checkpoint(contents: &Contents, store: &Store) -> Bytes {
    let mut disk = SimDisk::new(Stream::new(1, Purpose::Disk, 1), DiskFaults::default());
    disk.make_directory("member").unwrap();
    let job = Job::new(contents.clone(), &store.view());
    job.write(&mut disk).unwrap();
    disk.open(DATABASE).unwrap().read().unwrap()
}

/// Builds a checkpoint from the valid metadata in [`contents`], modified by `change`, and runs
/// `checker` on it as the checkpoint at `index`.
fn check(checker: &mut CheckpointChecker, index: u64, change: fn(&mut Contents)) -> Checked {
    let (ledger, store) = ledger_and_store();
    let mut contents = contents();
    change(&mut contents);
    let encoded = encode_checkpoint(&contents, &store);
    let ground_truth = (&ledger, &MembershipHistory::new(&[A]));
    checker.check_file(&mut Facts::new(), ground_truth, A, index, encoded)
}

#[test]
fn accepts_checkpoint_that_matches_the_log() {
    check(&mut CheckpointChecker::default(), 2, |_| {}).unwrap();
}

#[test]
fn detects_wrong_index_or_contents() {
    let at = |index, change| violated(check(&mut CheckpointChecker::default(), index, change));
    assert_eq!(at(1, |_| {}), "state.revision");
    assert_eq!(at(2, |it| it.consistent_index.0 = 1), "snapshot.content");
    assert_eq!(at(2, |it| it.leases.clear()), "snapshot.content");
    assert_eq!(at(2, |it| it.members.clear()), "raft.members");
    assert_eq!(at(2, |it| it.conf_state.voters.push(2)), "raft.conf-state");
}

#[test]
fn detects_damaged_checkpoint() {
    let (ledger, store) = ledger_and_store();
    let mut bytes = encode_checkpoint(&contents(), &store).to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let ground_truth = (&ledger, &MembershipHistory::new(&[A]));
    let checked = CheckpointChecker::default().check_file(
        &mut Facts::new(),
        ground_truth,
        A,
        2,
        bytes.into(),
    );
    assert_eq!(violated(checked), "snapshot.content");
}

#[test]
fn detects_differing_checkpoints_at_one_index() {
    let mut checker = CheckpointChecker::default();
    check(&mut checker, 2, |_| {}).unwrap();
    check(&mut checker, 2, |_| {}).unwrap();
    let checked = check(&mut checker, 2, |it| {
        it.cluster_version = Some("3.7.0".to_owned())
    });
    assert_eq!(violated(checked), "snapshot.content");
}

#[test]
fn detects_wrong_cluster_version_or_member_attributes() {
    let (mut ledger, store) = ledger_and_store();
    let version = membershippb::ClusterVersionSetRequest {
        ver: "3.7.0".to_owned(),
    };
    let attributes = membershippb::ClusterMemberAttrSetRequest {
        member_id: A.0,
        member_attributes: Some(membershippb::Attributes {
            name: "m1".to_owned(),
            client_urls: vec!["http://m1".to_owned()],
        }),
    };
    let update = request(|it| {
        it.cluster_version_set = Some(version);
        it.cluster_member_attr_set = Some(attributes);
    });
    commit(&mut ledger, update);
    let history = MembershipHistory::new(&[A]);
    let check = |change: fn(&mut Contents)| {
        let mut contents = Contents {
            consistent_index: Index(3),
            cluster_version: Some("3.7.0".to_owned()),
            ..contents()
        };
        contents.members[0].name = "m1".to_owned();
        contents.members[0].client_urls = vec!["http://m1".to_owned()];
        change(&mut contents);
        let (encoded, ground_truth) = (encode_checkpoint(&contents, &store), (&ledger, &history));
        let checker = &mut CheckpointChecker::default();
        checker
            .check_file(&mut Facts::new(), ground_truth, A, 3, encoded)
            .map_err(|it| it.property())
    };
    assert_eq!(check(|_| {}), Ok(()));
    let detected = Err("snapshot.content");
    assert_eq!(check(|it| it.cluster_version = None), detected);
    assert_eq!(check(|it| it.members[0].name.clear()), detected);
}

/// Returns a committed Raft log, and the key versions in the checkpoint that results from applying
/// it. The log puts `k` twice, deletes `k`, puts `l`, and then compacts to `revision`.
fn compacted_to(revision: i64) -> (Ledger, Vec<Row>) {
    let mut ledger = ledger_of([put("k", ""), put("k", ""), delete("k", ""), put("l", "")]);
    commit(&mut ledger, compact(revision));
    let mut store = Store::new();
    store_put(&mut store, "k", "", 0);
    store_put(&mut store, "k", "", 0);
    store_delete(&mut store, &["k"]);
    store_put(&mut store, "l", "", 0);
    store.compact(Revision(revision)).unwrap();
    while !store.compact_step(usize::MAX) {}
    let loaded = checkpoint::load(encode_checkpoint(&contents(), &store)).unwrap();
    (ledger, loaded.rows.map(Result::unwrap).collect())
}

#[test]
fn detects_extra_and_missing_rows() {
    // Each case is (compact revision, number of key versions that remain). `k` is put at revisions
    // 2 and 3 and deleted at revision 4, and `l` is put at revision 5.
    for (compacted, remaining) in [(2, 4), (3, 3), (4, 2), (5, 1)] {
        let (ledger, rows) = compacted_to(compacted);
        assert_eq!(rows.len(), remaining, "compacted to {compacted}");
        let check = |rows: &[Row]| check_rows(&mut Facts::new(), &ledger, A, 5, rows);
        check(&rows).unwrap();
        assert!(check(&rows[1..]).is_err() && check(&rows[..remaining - 1]).is_err());
        let twice = [rows.clone(), rows[remaining - 1..].to_vec()].concat();
        assert!(check(&twice).is_err());
        let mut other = rows.clone();
        other[0].sub += 1;
        assert!(check(&other).is_err());
    }
}
