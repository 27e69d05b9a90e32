//! The scrubber thread: verifies the member's files in the background, and decides how to respond
//! to the damage that it or another thread finds.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use quorate_core::boundary::Input;
use quorate_core::repair::FileDamage;
use quorate_core::scrub::Scrubber;
use tokio::sync::mpsc::UnboundedSender;
use tracing::error;

use crate::host::{SharedDisk, Worker};
use crate::priority::ThreadPriority;
use crate::queue::Queue;
use crate::state::{Command, Finding, ServerState};

/// The state of the scrubber thread.
#[derive(Debug)]
pub(crate) struct ScrubWorker<D> {
    /// The scrubber and the time of its next step, or `None` if scrubbing is disabled.
    schedule: Option<(Scrubber<D>, Instant)>,
    state: Arc<ServerState>,
    inbox: Arc<Queue<Input>>,
    /// Asks the main thread to stop the member.
    stop: UnboundedSender<String>,
}

impl<D: SharedDisk> ScrubWorker<D> {
    pub(crate) fn new(
        scrubber: Option<Scrubber<D>>,
        state: Arc<ServerState>,
        inbox: Arc<Queue<Input>>,
        stop: UnboundedSender<String>,
    ) -> Self {
        let schedule = scrubber.map(|scrubber| {
            let first_step = Instant::now() + scrubber.pause();
            (scrubber, first_step)
        });
        Self {
            schedule,
            state,
            inbox,
            stop,
        }
    }

    fn scrub_when_due(&mut self) -> Option<FileDamage> {
        let (scrubber, due) = self.schedule.as_mut().filter(|it| it.1 <= Instant::now())?;
        let progress = scrubber.step();
        *due = Instant::now() + progress.delay;
        let vitals = &self.state.metrics.vitals.repair;
        vitals.scrubbed_bytes.fetch_add(progress.bytes, Relaxed);
        vitals
            .scrub_passes
            .fetch_add(progress.is_pass_finished.into(), Relaxed);
        progress.damage
    }

    /// Stops the member, unless the cluster has no quorum without it. It then serves its other keys
    /// for as long as it can, which lets an operator export them.
    fn on_damaged_value(&self, damage: &FileDamage) {
        let status = self.state.status();
        let voters = status.members.iter().filter(|it| !it.is_learner).count();
        if voters > 2 || status.is_learner {
            // The send fails if the main thread is already shutting down.
            let _ = self.stop.send(damage.with_remedy());
        } else {
            error!(
                error = %damage,
                remedy = "restore a backup; until then, export the other keys",
                "a value is damaged; this member will exit when a read or a checkpoint needs it"
            );
        }
    }
}

impl<D: SharedDisk> Worker for ScrubWorker<D> {
    type Item = Finding;

    const PRIORITY: ThreadPriority = ThreadPriority::Background;

    fn deadline(&self) -> Option<Instant> {
        self.schedule.as_ref().map(|(_, due)| *due)
    }

    fn work(&mut self, findings: &mut Vec<Finding>) {
        findings.extend(self.scrub_when_due().map(Finding::File));
        if findings.is_empty() {
            return;
        }
        // A local repair writes the state in memory to a new checkpoint, so that state must be sound.
        let damaged_value = self.state.view.find_damaged_value();
        let vitals = &self.state.metrics.vitals.repair;
        vitals
            .has_damaged_value
            .store(damaged_value.is_some(), Relaxed);
        if let Some(damage) = damaged_value {
            findings.clear();
            return self.on_damaged_value(&damage);
        }
        for finding in findings.drain(..) {
            if let Finding::File(damage) = finding {
                self.state.repair.send(&self.inbox, Command::Repair(damage));
            }
        }
    }

    fn on_close(self) {}
}
