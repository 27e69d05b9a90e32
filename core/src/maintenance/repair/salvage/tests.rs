//! Tests of salvage on the files of three members.

use proptest::prelude::*;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{ConfState, HardState};

use super::*;
use crate::files::checkpoint::{DATABASE, DIRECTORY};
use crate::files::wal::{Metadata, Wal};
use crate::primitives::types::{ClusterId, Index, MemberId, Term};
use crate::protocol::interface::{SnapshotRecord, Write};
use crate::testing::TestDisk;
use crate::testing::requests::raft_request;

const ENTRIES: u64 = 40;

fn value(index: u64) -> Vec<u8> {
    format!("<{index:03}>").repeat(300).into_bytes()
}

fn entry(index: u64) -> Entry {
    let put = pb::PutRequest {
        key: format!("k{index}").into(),
        value: value(index).into(),
        ..Default::default()
    };
    let request = raft_request!(put: put);
    Entry {
        index,
        term: 2,
        data: Some(request.encode_to_vec().into()),
        ..Default::default()
    }
}

fn state_at(index: u64) -> Replay {
    let mut state = Replay::begin(None, lease::Config::default(), 1).unwrap();
    (1..=index).for_each(|it| state.apply(&entry(it)).unwrap());
    state
}

/// Returns the files of a member whose checkpoint is at entry 20 + `member`. The first WAL entry is
/// damaged, so that the WAL alone is not enough.
fn source(cluster: u64, member: u64) -> SalvageSource {
    let mut disk = TestDisk::with_directory(DIRECTORY);
    state_at(20 + member).checkpoint().write(&mut disk).unwrap();
    let options = wal::Options {
        segment_bytes: 1 << 16,
        ..Default::default()
    };
    let metadata = Metadata {
        member: MemberId(member),
        cluster: ClusterId(cluster),
    };
    let mut log = Wal::create(disk.clone(), options, metadata).unwrap();
    let write = Write {
        entries: (1..=ENTRIES).map(entry).collect(),
        hard_state: Some(HardState {
            term: 2,
            vote: 1,
            commit: ENTRIES,
        }),
        ..Write::default()
    };
    log.append(&write).unwrap();
    log.sync().unwrap();
    let mut segment = disk
        .bytes("member/wal/0000000000000000-0000000000000000.wal")
        .into();
    damage(&mut segment, 1);
    SalvageSource {
        name: format!("m{member}"),
        checkpoint: Some(disk.bytes(DATABASE).into()),
        segments: vec![segment],
    }
}

fn flip(file: &mut Bytes, bit: usize) {
    let mut bytes = file.to_vec();
    bytes[bit / 8 % file.len()] ^= 1 << (bit % 8);
    *file = bytes.into();
}

/// Flips a bit in the value that entry `index` wrote.
fn damage(file: &mut Bytes, index: u64) {
    let value = value(index);
    flip(
        file,
        8 * file
            .windows(value.len())
            .position(|it| it == value)
            .unwrap(),
    );
}

fn run(sources: &[SalvageSource]) -> Result<Salvaged, SalvageError> {
    salvage(sources, &mut TestDisk::with_directory("scratch"), "scratch")
}

fn is_complete(salvaged: &Salvaged) -> bool {
    let rows = |state: &Replay| state.view().history((0, 0), usize::MAX).unwrap();
    rows(&salvaged.state) == rows(&state_at(ENTRIES))
}

#[test]
fn members_with_different_damage_yield_the_verified_original() {
    let sources = [1, 2, 3].map(|member| {
        let mut source = source(7, member);
        for index in [member, 10 + member] {
            damage(source.checkpoint.as_mut().unwrap(), index);
        }
        damage(&mut source.segments[0], 30 + member);
        source
    });
    let salvaged = run(&sources).unwrap();
    assert_eq!(salvaged.doubts, []);
    assert!(is_complete(&salvaged));
}

#[test]
fn a_zeroed_page_is_rebuilt_from_another_member() {
    let sources = [1, 2].map(|member| {
        let mut source = source(7, member);
        let mut file = source.checkpoint.unwrap().to_vec();
        file[4096 * 4 * member as usize..][..4096].fill(0);
        source.checkpoint = Some(file.into());
        source
    });
    let salvaged = run(&sources).unwrap();
    assert_eq!(salvaged.doubts, []);
    assert!(is_complete(&salvaged));
}

#[test]
fn a_single_member_reports_the_keys_and_entries_that_it_cannot_verify() {
    let mut source = source(7, 1);
    damage(source.checkpoint.as_mut().unwrap(), 5);
    damage(&mut source.segments[0], 35);
    let Salvaged { state, doubts } = run(&[source]).unwrap();
    let doubt = |index: i64| Doubt::Value {
        key: format!("k{index}").into(),
        revision: index + 1,
    };
    assert!(
        doubts.contains(&doubt(5)) && !doubts.contains(&doubt(20)),
        "{doubts:?}"
    );
    assert_eq!(doubts.last(), Some(&Doubt::Entries(35..41)));
    assert_eq!(state.view().get(b"k34").unwrap().unwrap().value, value(34));
}

#[test]
fn unrelated_and_duplicate_directories_are_rejected() {
    assert!(matches!(
        run(&[source(7, 1), source(8, 2)]),
        Err(SalvageError::Clusters(..))
    ));
    assert!(matches!(
        run(&[source(7, 1), source(7, 1)]),
        Err(SalvageError::SameMember(..))
    ));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The flips in the checkpoint are near the start of a page, where the structure is.
    #[test]
    fn a_wrong_result_always_comes_with_a_doubt(
        members in 1..3_u64,
        flips in proptest::collection::vec((0..64_usize, 0..800_usize, any::<usize>()), 1..4),
    ) {
        let mut sources: Vec<_> = (1..=members).map(|it| source(7, it)).collect();
        for (number, (page, bit, wal_bit)) in flips.into_iter().enumerate() {
            let source = &mut sources[number % members as usize];
            flip(source.checkpoint.as_mut().unwrap(), page * 4096 * 8 + bit);
            flip(&mut source.segments[0], wal_bit);
        }
        if let Ok(salvaged) = run(&sources) {
            prop_assert!(is_complete(&salvaged) || !salvaged.doubts.is_empty());
        }
    }
}

#[test]
fn a_checkpoint_in_the_layout_of_version_0_1_1_is_still_verified() {
    let sources = [1, 2].map(|member| {
        let mut source = source(7, member);
        let tight = source.checkpoint.take().unwrap();
        let loaded = checkpoint::load(tight.clone()).unwrap();
        let (file, rows) = (
            checkpoint::bolt::MemoryFile::default(),
            loaded.rows.map(Result::unwrap),
        );
        let (file, _) =
            checkpoint::write_packed(file, &loaded.contents, rows, Packing::Loose).unwrap();
        let mut loose = file.read().unwrap();
        assert!(loose.len() > tight.len());
        damage(&mut loose, 8 * member);
        SalvageSource {
            checkpoint: Some(loose),
            ..source
        }
    });
    let salvaged = run(&sources).unwrap();
    assert!(salvaged.doubts.is_empty() && is_complete(&salvaged));
}

#[test]
fn uncommitted_entries_that_a_snapshot_replaced_are_not_applied() {
    let disk = TestDisk::with_directory(DIRECTORY);
    let options = wal::Options {
        segment_bytes: 1 << 16,
        ..Default::default()
    };
    let (member, cluster) = (MemberId(1), ClusterId(1));
    let mut log = Wal::create(disk.clone(), options, Metadata { member, cluster }).unwrap();
    let entries = Write {
        entries: (1..=5).map(entry).collect(),
        hard_state: Some(HardState {
            term: 2,
            vote: 1,
            commit: 3,
        }),
        ..Write::default()
    };
    let snapshot = Write {
        snapshot: Some(SnapshotRecord {
            index: Index(9),
            term: Term(3),
            conf_state: ConfState::simple(vec![1], vec![]),
        }),
        hard_state: Some(HardState {
            term: 3,
            vote: 0,
            commit: 9,
        }),
        ..Write::default()
    };
    log.append(&entries).unwrap();
    log.append(&snapshot).unwrap();
    log.sync().unwrap();
    let segment = disk.bytes("member/wal/0000000000000000-0000000000000000.wal");
    let source = SalvageSource {
        segments: vec![segment.into()],
        ..SalvageSource::default()
    };
    let salvaged = run(&[source]).unwrap();
    assert_eq!(salvaged.state.index(), Index(3));
    assert_eq!(salvaged.doubts, [Doubt::Entries(4..10)]);
}
