//! Tests how the leader replaces a member that has lost its data, and how that member is promoted.

use std::time::Duration;

use quorate_core::checkpoint::{DATABASE, DIRECTORY};
use quorate_core::disk::{Disk as _, DiskFile as _};
use quorate_core::node::{LogContents, Recovered};
use quorate_core::rejoin::{Joiner, Journal, Settings, Step};
use quorate_core::repair::{Cause, is_damage_report};
use quorate_core::testing::TestDisk;
use quorate_core::{Term, lease};

use super::cluster::{Cluster, Disk, member};
use super::members::{add, remove};

/// A member without data.
struct Waiting {
    joiner: Joiner,
    disk: TestDisk,
}

impl Cluster {
    /// Stops the member `id`, and restarts it on an empty disk with `--auto-rejoin`.
    fn lose_disk(&mut self, id: u64) -> Waiting {
        self.nodes.remove(&id);
        let mut settings = Settings::default();
        (settings.name, settings.peer_urls) = (member(id).name, member(id).peer_urls);
        settings.initial_peers = (1..=3).map(|id| member(id).peer_urls).collect();
        settings.may_bootstrap = true;
        settings.wal.segment_bytes = 4096;
        let (journal, entropy) = (Journal::new(Cause::Missing), self.now.0 << 8 | id);
        Waiting {
            joiner: Joiner::new(settings, journal, entropy << 16, self.now),
            disk: TestDisk::with_directory(DIRECTORY),
        }
    }

    /// Runs for 100 ms, and then lets `waiting` poll the initial members. Describes the result.
    fn poll(&mut self, waiting: &mut Waiting) -> String {
        self.run_steps(10);
        let (request, now) = (waiting.joiner.request(), self.now);
        let respond = |urls: &Vec<String>| {
            let mut nodes = self.nodes.iter_mut();
            let (_, node) = nodes.find(|(id, _)| member(**id).peer_urls == *urls)?;
            Some(node.on_rejoin_request(now, &request, true))
        };
        let responses = waiting.joiner.peers().iter().map(respond).collect();
        let step = (waiting.joiner).on_responses(now, responses, &mut waiting.disk);
        match step.unwrap() {
            Step::Wait(text) | Step::SetAside(text) => text,
            Step::Stop(text) => format!("stopped: {text}"),
            Step::Join(_) => "joined".to_owned(),
            _ => "bootstrapped".to_owned(),
        }
    }

    #[track_caller]
    fn poll_until(&mut self, waiting: &mut Waiting, expected: &str) -> String {
        let mut last = String::new();
        for _ in 0..500 {
            last = self.poll(waiting);
            if last.starts_with(expected) {
                return last;
            }
        }
        panic!("expected {expected:?}, but the last step was {last:?}");
    }

    /// Replaces the member `id`, and starts its node. Returns the new ID.
    fn rejoin(&mut self, id: u64) -> u64 {
        let waiting = &mut self.lose_disk(id);
        self.poll_until(waiting, "joined");
        let new_id = waiting.joiner.request().new_id;
        self.disks.insert(new_id, Disk::default());
        self.start(new_id, Recovered::joining(lease::Config::default()));
        new_id
    }

    fn led_by_first(size: u64) -> Self {
        let (mut cluster, leader) = Self::with_leader(size);
        if leader != 1 {
            cluster.assert_transfers(leader, 1);
        }
        cluster.connect_all();
        cluster
    }
}

#[test]
fn a_voter_returns_as_a_voter_under_a_new_id() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.put(1, "key", "value").unwrap();
    let id = cluster.rejoin(3);
    assert_eq!(cluster.node(1).conf_state().learners, [id]);
    cluster.run_until("the promotion", |it| {
        it.nodes[&1].conf_state().voters == [1, 2, id]
    });
    assert_eq!(cluster.read(id, "key").as_deref(), Some("value"));
}

#[test]
fn a_learner_returns_as_a_learner() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.change_members(1, add(4, true)).unwrap();
    cluster.join(4);
    cluster.wait_until_published(4);
    let id = cluster.rejoin(4);
    cluster.wait_until_published(id);
    cluster.run_for(Duration::from_secs(5));
    assert_ne!(id, 4);
    assert_eq!(cluster.node(1).conf_state().learners, [id]);
}

#[test]
fn the_delay_between_rejoins_doubles_after_the_third() {
    let mut cluster = Cluster::led_by_first(3);
    let seconds = [(); 5].map(|()| {
        let (start, waiting) = (cluster.now, &mut cluster.lose_disk(3));
        cluster.poll_until(waiting, "joined");
        cluster.now.since(start).as_secs()
    });
    assert_eq!(seconds, [1, 0, 0, 10, 20]);
}

#[test]
fn a_voter_is_not_removed_if_the_learner_limit_would_keep_it_out() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.change_members(1, add(4, true)).unwrap();
    let waiting = &mut cluster.lose_disk(3);
    let message = cluster.poll_until(waiting, "stopped");
    assert!(message.contains("--max-learners"), "{message}");
    assert_eq!(cluster.node(1).conf_state().voters, [1, 2, 3]);
    cluster.change_members(1, remove(4)).unwrap();
    cluster.poll_until(waiting, "joined");
}

#[test]
fn a_member_that_loses_its_journal_after_its_removal_still_rejoins() {
    let mut cluster = Cluster::led_by_first(3);
    let waiting = &mut cluster.lose_disk(3);
    cluster.poll_until(waiting, "the leader is removing");
    let waiting = &mut cluster.lose_disk(3);
    cluster.poll_until(waiting, "joined");
}

#[test]
fn a_replacement_from_an_earlier_term_does_not_block_the_current_one() {
    let mut cluster = Cluster::led_by_first(7);
    let first = &mut cluster.lose_disk(7);
    cluster.poll_until(first, "the leader will replace");
    cluster.partitioned = vec![1];
    cluster.poll_until(first, "the leader is removing");

    let second = &mut cluster.lose_disk(6);
    cluster.poll_until(second, "joined");
    cluster.partitioned.clear();
    cluster.wait_until_caught_up(1);
    cluster.assert_transfers(cluster.leader(), 1);

    // `first` must now wait for the learner, which needs the leader to replace it once more.
    let second = &mut cluster.lose_disk(6);
    let has_joined = (0..300).any(|_| {
        cluster.poll(first);
        cluster.poll(second) == "joined"
    });
    assert!(has_joined);
}

#[test]
fn a_restored_member_prevents_a_bootstrap_before_its_first_election() {
    let mut cluster = Cluster::led_by_first(2);
    cluster.put(1, "key", "value").unwrap();
    let mut log = LogContents::default();
    (log.snapshot_index, log.snapshot_term) = (cluster.checkpoint(1), Term(1));
    (log.hard_state.term, log.hard_state.commit) = (1, log.snapshot_index.0);
    let file = cluster.disk(1).files.open(DATABASE).unwrap().content();
    let restored = Recovered::from_disk(file.ok(), log, lease::Config::default());
    cluster.nodes.clear();
    cluster.network.clear();
    cluster.start(1, restored.unwrap());
    let waiting = &mut cluster.lose_disk(3);
    let step = cluster.poll(waiting);
    assert!(step.starts_with("no leader has responded"), "{step}");
}

#[test]
fn a_member_stops_if_a_heartbeat_shows_that_it_has_lost_entries() {
    let mut cluster = Cluster::led_by_first(3);
    let mut old_copy = cluster.disk(3).clone();
    old_copy.files = old_copy.files.copy();
    cluster.put(3, "key", "value").unwrap();
    cluster.run_steps(10);
    cluster.disks.insert(3, old_copy);
    cluster.restart(3);
    let reason = cluster.wait_for_exit(3);
    assert!(is_damage_report(&reason), "{reason}");
    let cause = cluster.node(3).lost_state();
    assert!(matches!(cause, Some(Cause::Damaged(_))), "{cause:?}");
}
