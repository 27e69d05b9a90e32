//! The settings of a run, which are chosen from its seed.

use std::time::Duration;

use quorate_core::boundary::{APPEND_BYTES_MAX, Config, RequestIds};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::member::cluster_id;
use quorate_core::types::MemberId;

use super::{MILLISECOND_NS, SECOND_NS};
use crate::initial_members::initial_members;
use crate::machine::Settings;
use crate::network::NetworkOptions;
use crate::options::{DiskOptions, StorageOptions};
use crate::random::{Purpose, Stream, mix};

/// The default election timeout, with half as many heartbeats, which dominate the cost of a run.
pub(super) const TICK: Duration = Duration::from_millis(200);
pub(super) const ELECTION_TICKS: u32 = 5;

pub(super) struct Setup {
    /// The name and peer URLs of each member. Only an initial member starts with the ID given here.
    pub(super) members: Vec<MemberRecord>,
    /// Whether the cluster starts with one member, and an operator adds the others.
    is_grown: bool,
    pub(super) machine: Settings,
    pub(super) network: NetworkOptions,
    /// Whether a fault may alter a member's data, which only the corruption checks can detect.
    pub(super) has_corruption_checks: bool,
    /// Whether the faults may damage more members at a time than the cluster tolerates.
    pub(super) may_damage_majority: bool,
    /// The typical time between two client requests.
    pub(super) request_interval_ns: u64,
    /// The clients can stop early, because an idle member has no other reason to write a checkpoint.
    pub(super) requests_end_ns: u64,
    pub(super) faults_end_ns: u64,
}

impl Setup {
    pub(super) fn sample(seed: u64) -> Self {
        let random = &mut Stream::new(seed, Purpose::Options, 0);
        let size = *random.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5, 5]);
        let is_grown = (2..=3).contains(&size) && random.chance(150_000);
        let faults_end_ns = random.between(5, 9) * SECOND_NS + u64::from(is_grown) * 2 * SECOND_NS;
        Self {
            members: initial_members(size),
            is_grown,
            machine: sample_machine(seed, random),
            network: NetworkOptions {
                delay_ns: *random.pick(&[1, 1, 10]) * MILLISECOND_NS,
                loss_ppm: *random.pick(&[0, 0, 10_000, 100_000]),
                repeat_ppm: *random.pick(&[0, 50_000]),
                overtake_ppm: *random.pick(&[0, 100_000]),
                hold: random.chance(300_000),
                bandwidth: 0,
                queue_max: u32::MAX,
            },
            has_corruption_checks: random.chance(250_000),
            may_damage_majority: size < 3 || random.chance(200_000),
            request_interval_ns: *random.pick(&[15, 30, 100]) * MILLISECOND_NS,
            requests_end_ns: *random.pick(&[4 * SECOND_NS, faults_end_ns, faults_end_ns]),
            faults_end_ns,
        }
    }

    pub(super) fn initial_members(&self) -> &[MemberRecord] {
        &self.members[..if self.is_grown { 1 } else { self.members.len() }]
    }

    /// Returns the members that `--initial-cluster` lists on the member with this index.
    pub(super) fn listed_by(&self, member: usize) -> &[MemberRecord] {
        &self.members[..self.initial_members().len().max(member + 1)]
    }

    /// Returns the configuration for a process that has the flags of `member`, and runs under `id`.
    pub(super) fn config(&self, member: usize, id: MemberId, incarnation: u64) -> Config {
        let ids: Vec<_> = self.initial_members().iter().map(|it| it.id).collect();
        let storage = &self.machine.storage;
        Config {
            member: id,
            cluster: cluster_id(&ids),
            seed: mix(self.machine.seed ^ mix(member as u64 ^ incarnation << 8)),
            tick: TICK,
            election_ticks: ELECTION_TICKS,
            pre_vote: true,
            request_bytes_max: 1 << 20,
            quota_bytes: -1,
            learners_max: 1,
            corrupt_check_interval: Duration::from_secs(2) * u32::from(self.has_corruption_checks),
            compact_hash_check_interval: None,
            // This simulation does not report connections to the node.
            strict_reconfig_check: false,
            lease_checkpoint: false,
            checkpoint_bytes_min: storage.checkpoint_bytes_min,
            log_bytes_in_memory_max: storage.log_bytes_in_memory_max,
            append_bytes_max: storage.append_bytes_max,
            request_timeout: Duration::from_secs(3),
            name: self.members[member].name.clone(),
            client_urls: vec![format!("http://10.0.0.{}:2379", member + 1)],
            request_ids: RequestIds::new(id, 0, 0, 2),
        }
    }
}

fn sample_machine(seed: u64, random: &mut Stream) -> Settings {
    Settings {
        seed,
        // The sizes are small, so that a few dozen writes fill several segments and checkpoints.
        storage: StorageOptions {
            checkpoint_bytes_min: *random.pick(&[1 << 9, 2 << 10, 1 << 20]),
            log_bytes_in_memory_max: *random.pick(&[0, 1 << 20]),
            append_bytes_max: *random.pick(&[256, APPEND_BYTES_MAX]),
            segment_bytes: *random.pick(&[2 << 10, 8 << 10, 32 << 10]),
            prepares_segments: random.chance(700_000),
            turn_ns: 20_000,
        },
        disk: DiskOptions {
            write_ns: 20_000,
            sync_ns: *random.pick(&[1, 10]) * MILLISECOND_NS,
            stall_ppm: *random.pick(&[0, 0, 10_000]),
            torn_ppm: *random.pick(&[0, 0, 500_000]),
        },
        clock_rate_ppm: 10_000,
        watch_response_bytes_max: 1 << 20,
        watch_progress_interval: Duration::from_secs(600),
        scrub_interval: Duration::from_millis(*random.pick(&[500, 2_000, 4_000])),
    }
}
