//! The scrubber thread: verifies the member's files in the background, and tells the node about the
//! damage that it or another thread finds.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use quorate_core::maintenance::repair::scrub::Scrubber;
use quorate_core::primitives::repair::FileDamage;
use quorate_core::protocol::interface::Input;

use crate::host::priority::ThreadPriority;
use crate::host::queue::Queue;
use crate::host::{SharedDisk, Worker};
use crate::state::ServerState;

/// The state of the scrubber thread.
#[derive(Debug)]
pub(crate) struct ScrubWorker<D> {
    /// The scrubber and the time of its next step, or `None` if scrubbing is disabled.
    schedule: Option<(Scrubber<D>, Instant)>,
    state: Arc<ServerState>,
    inbox: Arc<Queue<Input>>,
}

impl<D: SharedDisk> ScrubWorker<D> {
    pub(crate) fn new(
        scrubber: Option<Scrubber<D>>,
        state: Arc<ServerState>,
        inbox: Arc<Queue<Input>>,
    ) -> Self {
        let schedule = scrubber.map(|scrubber| {
            let first_step = Instant::now() + scrubber.pause();
            (scrubber, first_step)
        });
        Self {
            schedule,
            state,
            inbox,
        }
    }

    fn scrub_when_due(&mut self) -> Option<FileDamage> {
        let (scrubber, due) = self.schedule.as_mut().filter(|it| it.1 <= Instant::now())?;
        let progress = scrubber.step();
        *due = Instant::now() + progress.delay;
        let vitals = &self.state.vitals.repair;
        vitals.scrubbed_bytes.fetch_add(progress.bytes, Relaxed);
        vitals
            .scrub_passes
            .fetch_add(progress.is_pass_finished.into(), Relaxed);
        progress.damage
    }
}

impl<D: SharedDisk> Worker for ScrubWorker<D> {
    type Item = FileDamage;

    const PRIORITY: ThreadPriority = ThreadPriority::Background;

    fn deadline(&self) -> Option<Instant> {
        self.schedule.as_ref().map(|(_, due)| *due)
    }

    fn work(&mut self, findings: &mut Vec<FileDamage>) {
        findings.extend(self.scrub_when_due());
        if findings.is_empty() {
            return;
        }
        // The node must fetch the damaged values before it can write a new checkpoint.
        self.state.view.find_damaged_value();
        for damage in findings.drain(..) {
            self.inbox.push(Input::FileDamaged(damage));
        }
    }

    fn on_close(self) {}
}
