//! Auto-compaction: the leader periodically compacts history by age or by revision count.
//!
//! The core's [`CompactionSchedule`] decides when, and up to which revision. Each compaction is
//! proposed through Raft like a client's request.

use quorate_core::decisions::policy::CompactionSchedule;
use tokio::time::sleep;
use tracing::{info, warn};

pub use crate::config::retention::Retention;
use crate::event_loop::EventLoop;
use crate::host::clock::Clock;
use crate::services;

/// Runs auto-compaction for the lifetime of the member.
pub(crate) async fn run(retention: Retention, event_loop: EventLoop) {
    let state = event_loop.state();
    let clock = Clock::start();
    let mut schedule = match retention {
        Retention::All => return,
        Retention::Time(period) => CompactionSchedule::periodic(period, clock.now()),
        Retention::Revisions(kept) => CompactionSchedule::by_revisions(kept),
    };
    loop {
        schedule.record_revision(state.view.revision().0);
        sleep(schedule.interval()).await;
        if state.leader() != Some(state.member) {
            continue;
        }
        let now = clock.now();
        let Some(revision) = schedule.due_revision(now, state.view.revision().0) else {
            continue;
        };
        match services::compact_internal(&event_loop, revision).await {
            Ok(()) => {
                info!(revision, took = ?clock.now().since(now), "completed auto compaction");
                schedule.on_compacted(now, revision);
            }
            Err(error) => warn!(revision, error = error.message(), "failed auto compaction"),
        }
    }
}
