//! The threads of one member. The consensus thread applies a random log, compacts and installs
//! snapshots, while readers, watches, the offloader and checkpoints use the store.

mod background;
mod follower;
mod oracle;
mod readers;
mod script;
mod watcher;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::protocol::interface::ROWS_PER_FLUSH;
use quorate_core::testing::Random;
use quorate_sim_threads::random::fork;
use quorate_sim_threads::scheduler::{exercises, fail, sleep, wait_until, yield_now};

use self::background::Checkpointer;
use self::follower::{Follower, Snapshot};
use self::oracle::{Oracle, expect_equal};
use self::script::{BOOTSTRAP_INDEX, Script};
use crate::mailbox::Mailbox;

/// Enough flushes to finish the running compaction, the one that waits for it, and their steps.
const FINAL_FLUSHES: usize = 100;

struct Consensus {
    follower: Follower,
    oracle: Rc<Oracle>,
    checkpointer: Rc<Checkpointer>,
    mailbox: Arc<Mailbox>,
    watch_client: Option<Rc<RefCell<watcher::Client>>>,
}

pub(crate) fn run(mut random: Random) {
    let script = Script::new(&mut fork(&mut random));
    let mut snapshots = snapshots(&script, &mut random);
    let rows_per_flush = NonZeroUsize::MIN.saturating_add(2 << random.below(8));
    let follower = Follower::new(rows_per_flush);
    let (oracle, view) = (Rc::new(Oracle::new(script)), follower.node.view());
    let mut consensus = Consensus {
        checkpointer: Checkpointer::start(&oracle, &follower.disk),
        oracle: Rc::clone(&oracle),
        mailbox: Arc::default(),
        watch_client: None,
        follower,
    };
    let has_offloader =
        background::start(&oracle, &view, &consensus.follower.disk, fork(&mut random));
    readers::start(
        &oracle,
        &view,
        &consensus.follower.node.auth(),
        has_offloader,
        fork(&mut random),
    );
    consensus.watch_client = watcher::start(&oracle, &view, &consensus.mailbox, fork(&mut random));

    let checkpoint_interval = 4 << random.below(4);
    let idle_percent = [0, 0, 10, 50][random.below(4)];
    while oracle.received.get() < oracle.script.last_index() {
        if random.below(100) < idle_percent {
            consensus.wait_until_idle();
        }
        let received = oracle.received.get();
        if let Some((last, snapshot)) = snapshots.remove(&received) {
            consensus.follower.receive(snapshot, last);
            consensus.apply_until(last);
            continue;
        }
        let next_snapshot = snapshots.keys().next().copied();
        let end = next_snapshot.unwrap_or(oracle.script.last_index());
        let last = end.min(received + 1 + random.below(4) / 2 * random.below(4));
        consensus.follower.append(&oracle.script, last);
        if random.below(checkpoint_interval) == 0 && exercises("checkpoints") {
            consensus.follower.request_checkpoint();
        }
        consensus.apply_until(last);
    }
    consensus.finish();
}

impl Consensus {
    fn apply_until(&mut self, last: usize) {
        self.oracle.received.set(last);
        loop {
            while self.flush() {}
            if self.follower.node.applied().0 >= last as u64 {
                return;
            }
            // A snapshot is not installed until the running checkpoint has finished.
            wait_until(|| self.checkpointer.has_result());
        }
    }

    /// Returns whether the node needs another flush.
    fn flush(&mut self) -> bool {
        yield_now();
        if let Some(input) = self.checkpointer.take_result() {
            self.follower.handle(input);
        }
        let flushed = self.follower.flush();
        self.oracle
            .on_visible(self.follower.node.applied().0 as usize);
        self.oracle.flushes.update(|count| count + 1);
        if let Some(job) = flushed.checkpoint {
            self.checkpointer.submit(*job);
        }
        self.mailbox.post(&mut Vec::new(), flushed.store_advanced);
        flushed.has_work
    }

    /// Waits until all other threads are blocked. A lost wakeup shows only then, because the next
    /// write would cover it up.
    fn wait_until_idle(&self) {
        sleep(Duration::from_secs(1));
        if let Some(client) = &self.watch_client {
            client.borrow().check_caught_up();
        }
    }

    /// Waits until all threads are idle, checks the final state, and stops the threads.
    fn finish(mut self) {
        self.oracle.is_done.set(true);
        for flushes in 1.. {
            self.wait_until_idle();
            let has_work = self.flush();
            if !has_work && !self.follower.node.counts().is_compacting {
                break;
            }
            if flushes == FINAL_FLUSHES {
                let evidence = "all readers are idle, but a revision is still pinned";
                fail("Stuck compaction", evidence);
            }
        }
        self.wait_until_idle();
        self.follower.node.check_content();
        let rows = self.follower.node.view().history((0, 0), usize::MAX);
        let rows = rows.expect("no value is damaged");
        let expected = self.oracle.rows(self.oracle.newest());
        expect_equal("Data corruption", "the final history", rows, expected);
        self.checkpointer.stop();
        self.mailbox.stopped();
    }
}

/// Returns the snapshots of a run. Each one is stored under the last index that the member receives
/// before it, together with the last index that it covers.
fn snapshots(script: &Script, random: &mut Random) -> BTreeMap<usize, (usize, Snapshot)> {
    let (mut snapshots, mut leader, mut last) = (BTreeMap::new(), None, BOOTSTRAP_INDEX);
    for _ in 0..random.below(6).saturating_sub(2) {
        let previous = last + 1 + random.below(12);
        last = previous + 1 + random.below(8);
        if last <= script.last_index() && exercises("snapshot installation") {
            let leader = leader.get_or_insert_with(|| Follower::new(ROWS_PER_FLUSH));
            snapshots.insert(previous, (last, leader.snapshot_at(script, last)));
        }
    }
    snapshots
}
