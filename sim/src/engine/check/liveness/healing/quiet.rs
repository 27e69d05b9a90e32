//! The quiet phase, which gives nearly every run a healthy period with some traffic.
//!
//! The network and the disks become so fast that any wait for a timer stands out, even the half
//! millisecond for which a leader may hold back its commit index. The simulator then sends short
//! bursts of overlapping requests, with a pause after each so that no later request can hide a wait.

use super::state::{Healing, Phase};
use crate::engine::check::outcome::Checked;
use crate::engine::check::state::everything;
use crate::engine::clients::workload::call::{Call, grant_lease, probe_put, revoke_lease};
use crate::engine::world::Context;
use crate::engine::world::event::Event;

/// The typical latency of a message or a disk operation.
const LATENCY_NS: u64 = 250;
/// The simulator's shortest wait for a node step.
const STEP_NS: u64 = 1_000;
/// The number of requests in the phase.
const REQUESTS: u64 = 12;
/// The typical gap between two requests of a burst, which is about one replication round.
const GAP_NS: u64 = 3_000;
/// The pause after a burst. It is longer than any correct wait.
const PAUSE_NS: u64 = 2_000_000;
/// The ID of the lease that the phase grants. No client or probe uses it.
const LEASE: i64 = 1 << 41;
/// The fraction of runs that wait for that lease to expire, in parts per million. The others revoke
/// it, because the wait costs at least a second of heartbeats.
const EXPIRY_PPM: u32 = 125_000;

/// The progress of the quiet phase.
#[derive(Clone, Copy)]
pub(crate) struct Quiet {
    /// The time at which to stop waiting for a healthy period, and send the requests anyway.
    wait_until_ns: u64,
    sent: u64,
}

impl Healing {
    pub(super) fn begin_quiet_phase(&mut self, cx: &mut Context) {
        cx.network.set_delay(LATENCY_NS);
        let options = &mut cx.setup.options;
        options.disk.write_ns = LATENCY_NS;
        options.disk.sync_ns = LATENCY_NS;
        options.storage.turn_ns = STEP_NS;
        for member in cx.machines.members() {
            let settings = &mut cx.machines[&member].settings;
            settings.disk = options.disk;
            settings.storage = options.storage.clone();
        }
        let wait_ns = cx.checks.timeliness.health.recovery_ns() + cx.setup.election_ns();
        self.phase = Phase::Quiet(Quiet {
            wait_until_ns: cx.now_ns + wait_ns,
            sent: 0,
        });
        self.reset_deadline(cx);
        self.schedule_poll();
    }

    /// Sends the next request, or ends the phase. Returns `false` when the run is over.
    pub(super) fn poll_quiet_phase(&mut self, cx: &mut Context, mut quiet: Quiet) -> Checked<bool> {
        let members = cx.machines.running();
        let is_healthy = cx.checks.timeliness.health.since_ns().is_some();
        if !is_healthy && cx.now_ns < quiet.wait_until_ns {
            self.schedule_poll();
            return Ok(true);
        }
        let leader = cx.leader().filter(|_| quiet.sent < REQUESTS);
        let Some(leader) = leader.filter(|it| members.contains(it)) else {
            if members.iter().all(|it| cx.machines.can_be_probed(*it)) {
                return self.begin_lease_expiry(cx);
            }
            let missing = "a request got no response in an idle cluster".to_owned();
            self.check_deadline(cx, "converge.live".into(), missing)?;
            self.schedule_poll();
            return Ok(true);
        };
        let stream = &mut self.stream;
        let any = *stream.pick(&members);
        quiet.sent += 1;
        let (member, call) = match (quiet.sent, stream.below(8)) {
            (1, _) => (any, grant_lease(LEASE, 1)),
            (REQUESTS, _) if !stream.chance(EXPIRY_PPM) => (any, revoke_lease(LEASE)),
            (_, 0) => (leader, Call::Renew(LEASE)),
            (_, 1) => (leader, Call::TimeToLive(LEASE)),
            (_, 2..5) => (any, Call::Read(everything())),
            _ => (any, probe_put(cx.now_ns)),
        };
        let after_ns = match quiet.sent == REQUESTS || stream.chance(400_000) {
            true => PAUSE_NS,
            false => stream.with_tail(GAP_NS),
        };
        self.phase = Phase::Quiet(quiet);
        cx.schedule_after(after_ns, Event::CheckConvergence);
        self.send_probe(member, call);
        Ok(true)
    }
}
