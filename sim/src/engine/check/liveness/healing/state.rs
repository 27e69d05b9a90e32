//! The phases of a run, and the progress that the cluster has made in the current phase.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Revision, Ticket};
use quorate_core::protocol::interface::Response;

use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::clients::workload::Workload;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::world::{Command, Commands, Context};
use crate::runtime::random::{Purpose, Stream};

/// The simulator grants its own leases to test liveness. Their IDs are offsets from this number,
/// which is higher than any lease ID that the clients use.
const PROBE_LEASES: i64 = 1 << 40;
/// The cluster counts as recovered only once it has had the same leader for this many election
/// timeouts.
const STABLE_ELECTIONS: u64 = 2;
/// The number of steps that the simulator takes to expose injected corruption: a checkpoint, a
/// restart, a write and a compaction. After these steps, each of the cluster's corruption checks
/// has had a chance to find the corruption.
pub(super) const DETECTION_STEPS: u64 = 4;

/// The state of the cluster's recovery from the injected faults.
pub(crate) struct Healing {
    pub(super) phase: Phase,
    /// Whether the simulator is still waiting for a leader to start the periodic corruption check,
    /// which compares the `HashKV` results of all members. The cluster does not count as converged
    /// until that check has started.
    pub(super) awaits_corruption_check: bool,
    /// Randomness for choosing which members heal first.
    pub(super) stream: Stream,
    /// The number of times that the run has started to wait for members to converge
    /// (`Phase::Converging`).
    rounds: i64,
    /// The current leader, and the time at which the simulator first saw that member as leader
    /// during the current phase.
    pub(super) leader: (Option<MemberId>, u64),
    /// The time by which the current phase must end.
    pub(super) deadline_ns: u64,
    /// The highest index that each member has applied while it had no unsynced hard state.
    pub(super) settled: BTreeMap<MemberId, u64>,
    /// The commands that the event loop has not taken yet.
    pub(super) commands: Commands,
}

/// The current phase of a run.
pub(super) enum Phase {
    /// The workload runs while faults are injected.
    FaultInjection,
    /// The injected faults have ended, and the members that are healthy again must converge to the
    /// same state.
    Converging(Round),
    /// The members must repair their data by themselves, which last seemed possible at this time.
    Repairing { possible_ns: u64 },
    /// A member's data was silently corrupted, and the cluster must detect it.
    DetectingCorruption(Detection),
    /// All members write a checkpoint, so that the simulator can compare the files. If `is_final`
    /// is false, all machines then lose power, and the members must converge again.
    Checkpointing { is_final: bool },
    /// The members must release the resources in `held`.
    Releasing {
        is_final: bool,
        held: super::release::Held,
    },
    /// The converged cluster must serve a few requests promptly.
    Quiet(super::quiet::Quiet),
    /// The run waits for the remaining leases to expire. A leader change prolongs this wait,
    /// because the new leader restarts the lease timers.
    ExpiringLeases,
}

/// A round of recovery, in which the simulator waits for a set of members to catch up and serve
/// requests again. A run has up to three rounds: after the faults end on a quorum, after they end
/// on all members, and after a final power loss.
#[derive(Clone)]
pub(crate) struct Round {
    /// The members that must catch up and serve requests again in this round: either all members or
    /// a quorum.
    pub(super) healed: BTreeSet<MemberId>,
    /// Whether the simulator has repaired only enough members to form a quorum. The other members
    /// stay faulty.
    pub(super) is_partial: bool,
    /// Whether this is the run's last round of waiting for the members to converge. Otherwise, the
    /// simulator will either heal the members that are still faulty or cut the power of all
    /// machines, and then start another round.
    pub(super) is_final: bool,
    /// The ID of a lease that the simulator requests in order to test liveness. The cluster must
    /// grant the lease. If faults have ended on only a quorum of the members (`is_partial`), the
    /// lease must also expire.
    pub(super) lease: i64,
    /// The number of `(writes, reads)` that each member has served in this round, that is, since
    /// the simulator started to wait for the members in `healed` to converge.
    pub(super) served: BTreeMap<MemberId, (u64, u64)>,
}

/// The state of the simulation phase in which the cluster must detect injected corruption. During
/// this phase the simulator sends test requests to the members, and this struct counts their
/// responses.
#[derive(Default)]
pub(crate) struct Detection {
    /// To trigger the members' corruption checks, the simulator takes four steps: a checkpoint, a
    /// restart, a write and a compaction. This field counts the steps taken so far.
    pub(super) steps: u64,
    /// The revision at which the simulator compacted the store, or `None` until that compaction has
    /// succeeded. The compaction is the last of the steps that trigger the corruption checks. It
    /// runs while the cluster is otherwise idle.
    pub(super) compacted: Option<Revision>,
    /// The number of writes that each member rejected because of the CORRUPT alarm.
    pub(super) rejected_writes: BTreeMap<MemberId, u64>,
    /// The number of linearizable reads that each member served.
    pub(super) served_reads: BTreeMap<MemberId, u64>,
}

impl Healing {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            phase: Phase::FaultInjection,
            awaits_corruption_check: false,
            stream: Stream::new(seed, Purpose::Heal, 0),
            rounds: 0,
            leader: (None, 0),
            deadline_ns: 0,
            settled: BTreeMap::new(),
            commands: Vec::new(),
        }
    }

    /// Returns the new commands. The event loop must execute them before its next call, even if the
    /// previous one has returned a violation.
    pub(crate) fn take_commands(&mut self) -> Commands {
        std::mem::take(&mut self.commands)
    }

    pub(super) fn send_probe(&mut self, member: MemberId, call: Call) {
        self.commands.push(Command::Probe(member, call));
    }

    /// Returns the members that must converge, while the run waits for that.
    pub(crate) fn healed(&self) -> Option<&BTreeSet<MemberId>> {
        match &self.phase {
            Phase::Converging(round) => Some(&round.healed),
            _ => None,
        }
    }

    /// Returns whether the cluster has reached the last phase, so that it is known to work.
    pub(crate) fn has_converged(&self) -> bool {
        matches!(self.phase, Phase::ExpiringLeases)
    }

    pub(crate) fn on_full_corruption_check(&mut self) {
        self.awaits_corruption_check = false;
    }

    pub(super) fn begin_round(
        &mut self,
        healed: BTreeSet<MemberId>,
        is_partial: bool,
        is_final: bool,
    ) {
        self.rounds += 1;
        self.phase = Phase::Converging(Round {
            healed,
            is_partial,
            is_final,
            lease: PROBE_LEASES + self.rounds,
            served: BTreeMap::new(),
        });
    }

    /// Counts a write or read that `member` served. Does nothing unless the simulator is waiting
    /// for the members to converge after the injected faults.
    pub(crate) fn count_served(&mut self, member: MemberId, is_write: bool) {
        if let Phase::Converging(round) = &mut self.phase {
            let (writes, reads) = round.served.entry(member).or_default();
            *(if is_write { writes } else { reads }) += 1;
        }
    }

    /// Records a member's response to a probe, which is a request that the simulator itself sends.
    /// Does nothing unless the run is in its corruption detection phase.
    pub(crate) fn track_corruption_probe(&mut self, member: MemberId, call: &Call, result: &Reply) {
        let Phase::DetectingCorruption(probes) = &mut self.phase else {
            return;
        };
        match (call, result) {
            (Call::Read(_), Ok(_)) => *probes.served_reads.entry(member).or_default() += 1,
            (Call::Propose(_), Err(RequestError::Corrupt)) => {
                *probes.rejected_writes.entry(member).or_default() += 1;
            }
            (Call::Propose(request), Ok(Response::Compact(_)))
                if probes.steps == DETECTION_STEPS =>
            {
                let compaction = request.compaction.as_ref();
                probes.compacted = compaction.map(|it| Revision(it.revision));
            }
            // Ignore all other results. For example, a successful write is not a bug, because the
            // member might not have applied the CORRUPT alarm yet.
            _ => {}
        }
    }

    /// Describes the first condition for convergence that is not met yet, if any.
    pub(super) fn unmet_condition(
        &self,
        cx: &Context,
        workload: &Workload,
        round: &Round,
    ) -> Option<(Symptom, String)> {
        use Symptom::*;
        let other = Other("converge.live");
        let (machines, checks) = (&cx.machines, &cx.checks);
        if checks.has_no_space() {
            let alarms = show::alarms(&checks.ledger.model().alarms());
            return Some((
                other,
                format!("the NOSPACE alarm is still raised: {alarms}"),
            ));
        }
        if let Some(member) = checks.owes_alarm() {
            let member = show::member(member);
            let missing = format!("{member} exceeded its quota but has not raised NOSPACE");
            return Some((StalledAlarm, missing));
        }
        if self.awaits_corruption_check {
            let missing = "no leader has run the full corruption check".to_owned();
            return Some((StalledFullCheck, missing));
        }
        let last = checks.ledger.last();
        for &member in &round.healed {
            let unmet = |symptom, problem: &str| {
                Some((symptom, format!("{} {problem}", show::member(member))))
            };
            let Some(process) = &machines[&member].process else {
                return unmet(other, "is not running");
            };
            let (writes, reads) = round.served.get(&member).copied().unwrap_or_default();
            if writes == 0 || reads == 0 {
                let served = format!("{writes} writes and {reads} reads served");
                let symptom = match (writes, reads) {
                    (0, 0) => StalledReplication,
                    (0, _) => StalledWrites,
                    _ => StalledReads,
                };
                let problem = format!("is not serving both writes and reads ({served})");
                return unmet(symptom, &problem);
            }
            if !workload.has_delivered_watch_event(member) {
                return unmet(StalledWatch, "has not delivered any watch event");
            }
            let position = checks.raft.position(member);
            if position.applied != last {
                let problem = format!("has not caught up with commit index {last} ({position})");
                return unmet(StalledReplication, &problem);
            }
            if let Some((Ticket(id), pending)) = process.pending.first_key_value() {
                let call = &pending.call;
                let symptom = match call {
                    Call::Propose(request) if request.compaction.is_some() => StalledCompaction,
                    _ => StalledRequest,
                };
                let problem = format!("has not responded to request {id:x} ({call})");
                return unmet(symptom, &problem);
            }
        }
        let lease = round.lease;
        match checks.leases.has_ended(lease) {
            None => return Some((other, format!("lease {lease} has not been granted"))),
            Some(false) if round.is_partial => {
                return Some((StalledExpiry, format!("lease {lease} has not expired")));
            }
            _ => {}
        }
        let members = machines.members();
        let lagging = (0..).zip(&workload.watchers).find_map(|(number, watcher)| {
            let watched_member = watcher.member(number, &members);
            let is_relevant = watched_member.is_none_or(|member| round.healed.contains(&member));
            watcher
                .unmet_condition(&checks.ledger)
                .filter(|_| is_relevant)
        });
        let unstable = || self.unstable_leader(cx.now_ns, cx.setup.election_ns());
        lagging
            .map(|it| (StalledWatch, it))
            .or_else(|| Some((NoStableLeader, unstable()?)))
    }

    /// Returns a description of the problem if the cluster has no leader, or if the leader changed
    /// within the last `STABLE_ELECTIONS` election timeouts.
    fn unstable_leader(&self, now_ns: u64, election_ns: u64) -> Option<String> {
        let (leader, since_ns) = self.leader;
        if leader.is_none() {
            return Some("the cluster has no leader".to_owned());
        }
        let is_recent = now_ns < since_ns + STABLE_ELECTIONS * election_ns;
        is_recent.then(|| "the leader keeps changing".to_owned())
    }
}
