//! Tests that the checkpoint checker detects wrong, damaged and inconsistent checkpoints.

use prost::Message as _;
use quorate_core::checkpoint::{DATABASE, Job, MemberRecord, STORAGE_VERSION};
use quorate_core::disk::{Disk as _, DiskFile as _};
use quorate_core::types::LeaseId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::leasepb::Lease;
use quorate_proto::membershippb;
use quorate_proto::raftpb::{ConfState, Entry};

use super::*;
use crate::disk::{DiskFaults, SimDisk};
use crate::model::Model;
use crate::random::{Purpose, Stream};

const A: MemberId = MemberId(1);

/// Returns a ledger that grants a lease and attaches a key to it, and the matching store.
fn ledger_and_store() -> (Ledger, Store) {
    let mut ledger = Ledger::new(Model::new(1));
    let grant = pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest { id: 7, ttl: 9 }),
        ..Default::default()
    };
    let put = pb::InternalRaftRequest {
        put: Some(pb::PutRequest {
            key: "k".into(),
            value: "v".into(),
            lease: 7,
            ..Default::default()
        }),
        ..Default::default()
    };
    for (index, request) in [(1, grant), (2, put)] {
        ledger.push(Entry::normal(3, index, request.encode_to_vec().into()));
    }
    let mut store = Store::new();
    let mut write = store.begin();
    write.put(b"k", b"v", LeaseId(7));
    write.end();
    (ledger, store)
}

fn contents() -> Contents {
    Contents {
        consistent_index: Index(2),
        term: Term(3),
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

fn check(
    checker: &mut CheckpointChecker,
    index: u64,
    contents: &Contents,
) -> Result<(), Violation> {
    let (ledger, store) = ledger_and_store();
    let history = MembershipHistory::new(&[A]);
    let encoded = encode_checkpoint(contents, &store);
    let ground_truth = (&ledger, &history);
    checker.check(&mut Facts::new(), ground_truth, A, index, encoded)
}

#[test]
fn accepts_checkpoint_that_matches_the_log() {
    check(&mut CheckpointChecker::default(), 2, &contents()).unwrap();
}

#[test]
fn detects_wrong_index_or_contents() {
    let property = |index, contents: Contents| {
        let checked = check(&mut CheckpointChecker::default(), index, &contents);
        checked.unwrap_err().property
    };
    assert_eq!(property(1, contents()), "state.revision");
    let another = Contents {
        consistent_index: Index(1),
        ..contents()
    };
    assert_eq!(property(2, another), "snapshot.content");
    let without_leases = Contents {
        leases: Vec::new(),
        ..contents()
    };
    assert_eq!(property(2, without_leases), "snapshot.content");
    let without_members = Contents {
        members: Vec::new(),
        ..contents()
    };
    assert_eq!(property(2, without_members), "raft.members");
    let wrong_conf_state = Contents {
        conf_state: ConfState::simple(vec![1, 2], vec![]),
        ..contents()
    };
    assert_eq!(property(2, wrong_conf_state), "raft.conf-state");
}

#[test]
fn detects_damaged_checkpoint() {
    let (ledger, store) = ledger_and_store();
    let mut bytes = encode_checkpoint(&contents(), &store).to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let ground_truth = (&ledger, &MembershipHistory::new(&[A]));
    let checked =
        CheckpointChecker::default().check(&mut Facts::new(), ground_truth, A, 2, bytes.into());
    assert_eq!(checked.unwrap_err().property, "snapshot.content");
}

#[test]
fn detects_differing_checkpoints_at_one_index() {
    let mut checker = CheckpointChecker::default();
    check(&mut checker, 2, &contents()).unwrap();
    check(&mut checker, 2, &contents()).unwrap();
    let another = Contents {
        cluster_version: Some("3.7.0".to_owned()),
        ..contents()
    };
    let checked = check(&mut checker, 2, &another);
    assert_eq!(checked.unwrap_err().property, "snapshot.content");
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
    let request = pb::InternalRaftRequest {
        cluster_version_set: Some(version),
        cluster_member_attr_set: Some(attributes),
        ..Default::default()
    };
    ledger.push(Entry::normal(3, 3, request.encode_to_vec().into()));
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
            .check(&mut Facts::new(), ground_truth, A, 3, encoded)
            .map_err(|it| it.property)
    };
    assert_eq!(check(|_| {}), Ok(()));
    let detected = Err("snapshot.content");
    assert_eq!(check(|it| it.cluster_version = None), detected);
    assert_eq!(check(|it| it.members[0].name.clear()), detected);
}

/// Returns a ledger and its checkpoint rows after putting `k` twice, deleting `k`, putting `l`, and
/// compacting to `revision`.
fn compacted_to(revision: i64) -> (Ledger, Vec<Row>) {
    let mut ledger = Ledger::new(Model::new(1));
    let put = |key: &'static str| pb::InternalRaftRequest {
        put: Some(pb::PutRequest {
            key: key.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let delete = pb::InternalRaftRequest {
        delete_range: Some(pb::DeleteRangeRequest {
            key: "k".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let compaction = pb::InternalRaftRequest {
        compaction: Some(pb::CompactionRequest {
            revision,
            physical: false,
        }),
        ..Default::default()
    };
    for (index, request) in (1..).zip([put("k"), put("k"), delete, put("l"), compaction]) {
        ledger.push(Entry::normal(1, index, request.encode_to_vec().into()));
    }
    let mut store = Store::new();
    for key in ["k", "k", "", "l"] {
        let mut write = store.begin();
        match key {
            "" => _ = write.delete_range(b"k", &[], |_, _| {}),
            key => _ = write.put(key.as_bytes(), b"", LeaseId(0)),
        }
        write.end();
    }
    store
        .compact(quorate_core::types::Revision(revision))
        .unwrap();
    while !store.compact_step(usize::MAX) {}
    let loaded = checkpoint::load(encode_checkpoint(&contents(), &store)).unwrap();
    (ledger, loaded.rows.map(Result::unwrap).collect())
}

#[test]
fn detects_extra_and_missing_rows() {
    // The writes have revisions 2 to 5, and the deletion is revision 4.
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
