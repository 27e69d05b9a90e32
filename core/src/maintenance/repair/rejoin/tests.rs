//! Tests of the joiner against scripted peers. `core/tests/node/rejoin.rs` tests it against nodes.

use quorate_proto::etcdserverpb as pb;

use super::*;
use crate::files::checkpoint::{DATABASE, DIRECTORY};
use crate::maintenance::space::SpaceMonitor;
use crate::testing::{Loss, TestDisk};

const CLUSTER: ClusterId = ClusterId(7);
const SEGMENT: &str = "member/wal/0000000000000004-0000000000000100.wal";

fn urls(number: u64) -> Vec<String> {
    vec![format!("http://m{number}:2380")]
}

/// Returns the joiner of the member `number`, in a cluster whose initial members are m1 to m3.
fn joiner(number: u64, journal: Journal) -> Joiner {
    let settings = Settings {
        name: format!("m{number}"),
        peer_urls: urls(number),
        initial_peers: (1..=3).map(urls).collect(),
        may_bootstrap: true,
        wal: wal::Options {
            segment_bytes: 4096,
            ..wal::Options::default()
        },
    };
    Joiner::new(settings, journal, number << 32, Time(0))
}

fn empty(number: u64) -> Joiner {
    joiner(number, Journal::new(Cause::Missing))
}

fn damaged() -> Journal {
    Journal::new(Cause::Damaged("db is damaged".to_owned()))
}

/// Returns the state of an empty member that has found all of its peers empty.
fn checked(number: u64) -> Option<PeerState> {
    Some(PeerState::Waiting(RejoinRequest {
        has_checked_peers: true,
        ..empty(number).request()
    }))
}

/// Returns a list of three voters that have run, after `change` has modified the entry of m1.
fn members(change: impl FnOnce(&mut pb::Member)) -> Vec<pb::Member> {
    let member = |id| pb::Member {
        id,
        name: format!("m{id}"),
        peer_urls: urls(id),
        client_urls: vec![format!("http://m{id}:2379")],
        is_learner: false,
    };
    let mut members: Vec<_> = (1..=3).map(member).collect();
    change(&mut members[0]);
    members
}

fn running(verdict: Verdict) -> Option<PeerState> {
    let members = members(|_| {});
    Some(PeerState::running(CLUSTER, false, &members, &[], verdict))
}

fn etcd(change: impl FnOnce(&mut pb::Member)) -> Option<PeerState> {
    Some(PeerState::unsupported(CLUSTER, &members(change)))
}

/// Runs one round at `seconds`, and describes the result.
fn poll(joiner: &mut Joiner, seconds: u64, responses: [Option<PeerState>; 2]) -> String {
    let mut disk = TestDisk::with_directory(DIRECTORY);
    let now = Time(seconds * 1_000_000_000);
    match joiner
        .on_responses(now, responses.into(), &mut disk)
        .unwrap()
    {
        Step::Wait(reason) => format!("wait: {reason}"),
        Step::SetAside(reason) => format!("set aside: {reason}"),
        Step::Stop(reason) => format!("stop: {reason}"),
        Step::Bootstrap => "bootstrap".to_owned(),
        Step::Join(replica) => format!("join as {:x}", replica.metadata().member.0),
    }
}

#[track_caller]
fn assert_starts(found: &str, expected: &str) {
    assert!(found.starts_with(expected), "{found}");
}

#[test]
fn bootstrap_waits_for_every_peer_and_for_unlisted_members() {
    let m1 = &mut empty(1);
    assert_starts(&poll(m1, 0, [checked(2), None]), "wait: http://m3:2380");
    assert_starts(&poll(m1, 0, [None, checked(3)]), "wait: listening");
    m1.on_contact(&urls(4));
    assert_starts(&poll(m1, 5, [None, None]), "wait: http://m4:2380");
    assert_eq!(
        poll(&mut empty(1), 5, [checked(2), checked(3)]),
        "bootstrap"
    );
}

#[test]
fn a_member_that_has_seen_the_cluster_run_does_not_bootstrap() {
    let m1 = &mut empty(1);
    poll(m1, 0, [running(Verdict::NotLeader), None]);
    let step = poll(m1, 5, [checked(2), checked(3)]);
    assert_starts(&step, "wait: no member with data");
    assert!(!m1.request().has_checked_peers);
}

#[test]
fn bootstrap_waits_until_every_peer_has_checked_its_own_peers() {
    let (m1, m3) = (&mut empty(1), &mut empty(3));
    let step = poll(m1, 5, [checked(2), Some(m3.state())]);
    assert_starts(&step, "wait: http://m3:2380 has not reached");
    poll(m3, 0, [Some(m1.state()), checked(2)]);
    assert_eq!(poll(m1, 5, [None, Some(m3.state())]), "bootstrap");
}

/// Returns the state of a member of a new cluster that has stored data before m1 could start.
fn running_without_m1(verdict: Verdict) -> Option<PeerState> {
    let members = members(|it| it.client_urls.clear());
    Some(PeerState::running(CLUSTER, false, &members, &[], verdict))
}

#[test]
fn a_late_initial_member_asks_the_leader_if_a_peer_has_not_confirmed() {
    for m3 in [None, Some(empty(3).state())] {
        let m1 = &mut empty(1);
        assert_starts(&poll(m1, 5, [checked(2), m3.clone()]), "wait: http://m3");
        let (old, is_voter) = (1, true);
        let m2 = running_without_m1(Verdict::Ready { old, is_voter });
        assert_starts(&poll(m1, 6, [m2, m3]), "set aside");
    }
}

#[test]
fn a_member_that_only_listened_for_longer_keeps_its_initial_id() {
    let m1 = &mut empty(1);
    assert_starts(&poll(m1, 0, [checked(2), checked(3)]), "wait: listening");
    let peer = || running_without_m1(Verdict::NotLeader);
    assert_eq!(poll(m1, 1, [peer(), peer()]), "bootstrap");
}

#[test]
fn a_member_remembers_that_a_peer_with_a_remounted_volume_knew_it() {
    let m1 = &mut empty(1);
    assert_starts(&poll(m1, 0, [checked(2), checked(3)]), "wait: listening");
    assert_starts(&poll(m1, 1, [running(Verdict::NotLeader), None]), "wait");
    assert_starts(&poll(m1, 2, [None, None]), "wait: no member with data");
}

#[test]
fn a_stale_or_foreign_request_does_not_prove_that_a_peer_is_empty() {
    let m1 = &mut empty(1);
    m1.on_request(&empty(3).request());
    poll(m1, 5, [checked(2), running(Verdict::NotLeader)]);
    assert_starts(
        &poll(m1, 5, [checked(2), None]),
        "wait: no member with data",
    );
}

#[test]
fn a_damaged_peer_prevents_a_bootstrap() {
    let m3 = Some(joiner(3, damaged()).state());
    let step = poll(&mut empty(1), 5, [checked(2), m3]);
    assert_starts(&step, "wait: no member with data");
}

#[test]
fn a_lost_majority_stops_with_the_recovery_command() {
    let m1 = &mut joiner(1, damaged());
    let responses = || [checked(2), running(Verdict::NotLeader)];
    assert_starts(&poll(m1, 0, responses()), "wait: at most 1 of 3 voters");
    assert_starts(&poll(m1, 9, responses()), "wait");
    let step = poll(m1, 10, responses());
    assert_starts(&step, "stop: db is damaged");
    assert!(step.contains("quorateutl recover"), "{step}");
}

#[test]
fn etcd_peers_cannot_replace_a_member_and_the_message_names_the_commands() {
    let m1 = &mut empty(1);
    poll(m1, 0, [etcd(|_| {}), etcd(|_| {})]);
    let step = poll(m1, 10, [etcd(|_| {}), etcd(|_| {})]);
    assert_starts(&step, "stop");
    let commands =
        "`etcdctl member remove 1` and `etcdctl member add m1 --peer-urls http://m1:2380`";
    assert!(step.contains(commands), "{step}");
}

#[test]
fn a_quorate_leader_replaces_a_member_although_a_peer_runs_etcd() {
    let (old, is_voter) = (1, true);
    let responses = [etcd(|_| {}), running(Verdict::Ready { old, is_voter })];
    assert_starts(&poll(&mut empty(1), 0, responses), "set aside");
}

#[test]
fn a_member_that_an_operator_added_joins_etcd_once_a_quorum_lists_it_as_new() {
    let added = || {
        etcd(|it| {
            (it.id, it.name, it.client_urls) = (9, String::new(), Vec::new());
        })
    };
    let m1 = &mut joiner(1, damaged());
    assert_starts(&poll(m1, 0, [added(), None]), "wait");
    assert_starts(&poll(m1, 0, [added(), etcd(|it| it.id = 9)]), "wait");
    assert_starts(&poll(m1, 0, [added(), added()]), "set aside");
    assert_eq!(poll(m1, 0, [added(), added()]), "join as 9");
}

#[test]
fn an_added_voter_that_the_quorum_needs_starts_without_a_leader() {
    let mut list = members(|it| (it.name, it.client_urls) = Default::default());
    let peer = |list: &[_]| {
        Some(PeerState::running(
            CLUSTER,
            false,
            list,
            &[],
            Verdict::NotLeader,
        ))
    };
    let step = poll(&mut empty(1), 0, [peer(&list), peer(&list)]);
    assert_starts(&step, "wait: no leader");
    list.push(pb::Member {
        id: 4,
        peer_urls: urls(4),
        ..list[2].clone()
    });
    assert_starts(&poll(&mut empty(1), 0, [peer(&list), None]), "wait");
    let step = poll(&mut empty(1), 0, [peer(&list), peer(&list)]);
    assert_starts(&step, "set aside: an operator has added");
}

#[test]
fn the_longer_list_of_a_removed_peer_does_not_keep_an_added_voter_waiting() {
    let list = members(|it| (it.name, it.client_urls) = Default::default());
    let step = |removed: &[MemberId]| {
        let m2 = PeerState::running(CLUSTER, false, &list[..2], removed, Verdict::NotLeader);
        let m3 = PeerState::running(CLUSTER, false, &list, &[], Verdict::NotLeader);
        poll(&mut empty(1), 0, [Some(m2), Some(m3)])
    };
    assert_starts(&step(&[MemberId(3)]), "set aside: an operator has added");
    // Here, m2 may only have missed the addition of m3.
    assert_starts(&step(&[MemberId(9)]), "wait: no leader");
}

#[test]
fn the_id_of_an_earlier_rejoin_is_not_mistaken_for_an_initial_member() {
    let unpublished = |id| etcd(|it| (it.id, it.client_urls) = (id, Vec::new()));
    let step = |id| poll(&mut empty(1), 0, [unpublished(id), unpublished(id)]);
    assert_starts(&step(1), "set aside");
    assert_starts(&step(rejoining_voter_id(5 << 32).0), "wait");
}

#[test]
fn a_damaged_journal_still_forbids_a_start() {
    let mut disk = TestDisk::with_directory(DIRECTORY);
    assert_eq!(Journal::load(&mut disk), Ok(None));
    let cause = Cause::Diverged("other hash".to_owned());
    Journal::condemn(&mut disk, cause.clone()).unwrap();
    assert_eq!(Journal::load(&mut disk), Ok(Some(Journal::new(cause))));
    let mut bytes = disk.bytes(JOURNAL);
    bytes[24] ^= 1;
    disk.put(JOURNAL, &bytes);
    let cause = Journal::load(&mut disk).unwrap().unwrap().cause;
    assert_eq!(cause.to_string(), "member/rejoin is damaged");
}

/// Runs one process of m1 against a leader that agrees to everything, until it joins.
fn rejoin(disk: &mut TestDisk) -> Result<(), OpenError> {
    let has_data = disk.open(DATABASE).is_ok();
    let found = || match has_data {
        true => damaged(),
        false => Journal::new(Cause::Missing),
    };
    let mut m1 = joiner(1, Journal::load(disk)?.unwrap_or_else(found));
    loop {
        let (request, old, is_voter) = (m1.request(), 1, true);
        let verdict = match request.replaces {
            None => Verdict::Ready { old, is_voter },
            Some(_) => Verdict::Granted(request.new_id),
        };
        if let Step::Join(_) = m1.on_responses(Time(0), vec![running(verdict), None], disk)? {
            return Ok(());
        }
    }
}

#[test]
fn power_loss_at_any_operation_leaves_exactly_the_latest_data_set_aside() {
    let original = TestDisk::default();
    original.put(DATABASE, b"checkpoint");
    original.put(SEGMENT, b"segment");
    let older = format!("member/wal/0000000000000001-0000000000000010.wal{OLD_SUFFIX}");
    original.put(&older, b"from an earlier rejoin");
    for operation in 0.. {
        let mut interrupted = original.copy();
        interrupted.fail_from(Some(interrupted.operations() + operation));
        if rejoin(&mut interrupted).is_ok() {
            return assert!(operation > 10);
        }
        for loss in Loss::ALL {
            let mut disk = interrupted.after_loss(loss);
            rejoin(&mut disk).unwrap();
            let kept = [DATABASE, SEGMENT].map(|path| format!("{path}{OLD_SUFFIX}"));
            let found = old_files(&disk, &wal::Options::default()).unwrap();
            assert_eq!(found, kept, "operation {operation}, {loss:?}");
            assert_eq!(disk.bytes(&kept[1]), b"segment");
            assert_eq!(Journal::load(&mut disk), Ok(None));
        }
    }
}

#[test]
fn a_member_in_conflict_never_rejoins() {
    let m1 = &mut joiner(1, Journal::new(Cause::Conflict("split brain".to_owned())));
    assert_starts(
        &poll(m1, 0, [running(Verdict::Granted(9)), None]),
        "stop: split brain",
    );
}

#[test]
fn a_journal_of_format_1_still_loads() {
    let json = r#"{"cause":{"diverged":"other hash"},"new_id":9,"replaces":1}"#;
    let journal = Journal::from_bytes(
        format!("{json}\n{:08x}\n", crc32fast::hash(json.as_bytes())).as_bytes(),
    );
    assert_eq!(journal.cause, Cause::Diverged("other hash".to_owned()));
    assert_eq!((journal.new_id, journal.replaces), (Some(9), Some(1)));
}

#[test]
fn only_a_voter_can_show_that_an_added_member_has_never_run() {
    let listed = members(|it| (it.name, it.client_urls) = Default::default());
    let peer = |positions: [usize; 2]| {
        let members = positions.map(|it| listed[it].clone());
        Some(PeerState::running(
            CLUSTER,
            false,
            &members,
            &[],
            Verdict::NotLeader,
        ))
    };
    // m2 has been removed, and the list of m3 predates m1.
    assert_starts(
        &poll(&mut empty(1), 0, [peer([0, 2]), peer([1, 2])]),
        "wait",
    );
    assert_starts(&poll(&mut empty(1), 0, [None, peer([0, 2])]), "set aside");
}

#[test]
fn old_files_are_deleted_for_space_unless_they_could_be_the_last_correct_copy() {
    let diverged = Journal::new(Cause::Diverged("its hash differs".to_owned()));
    for (journal, is_deleted) in [(damaged(), true), (diverged, false)] {
        let (mut disk, options) = (TestDisk::default(), wal::Options::default());
        disk.put(DATABASE, b"checkpoint");
        journal.save(&mut disk).unwrap();
        rejoin(&mut disk).unwrap();
        let mut monitor = SpaceMonitor::new(disk.clone(), options.clone());
        monitor.delete_optional_files().unwrap();
        assert_eq!(old_files(&disk, &options).unwrap().is_empty(), is_deleted);
    }
}
