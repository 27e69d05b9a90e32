//! The eviction and checkpoint threads.

use std::cell::RefCell;
use std::rc::Rc;

use quorate_core::files::checkpoint::{self, DATABASE, Job};
use quorate_core::machine::replica::{self, CacheBudget, Offloader};
use quorate_core::protocol::interface::Input;
use quorate_core::store::mvcc::View;
use quorate_core::testing::{Random, TestDisk};
use quorate_sim_threads::scheduler::{exercises, fail, spawn, yield_now};

use super::follower::wal_options;
use super::oracle::{Oracle, expect_equal};
use crate::queue::Queue;

/// Starts the offloader in most runs. Returns whether it did.
pub(super) fn start(oracle: &Rc<Oracle>, view: &View, disk: &TestDisk, mut random: Random) -> bool {
    let has_offloader = random.below(4) > 0;
    if has_offloader {
        let offloader = Offloader::new(view, disk.clone(), wal_options()).eager();
        let mut offloader = offloader.with_copy_limit(64 << random.below(10));
        // Slow responses are relocated only after a number of polls.
        let polls = 1 + random.below(20);
        repeat("offloader", oracle, 1 << random.below(3), move || {
            offloader.set_budget(CacheBudget::new([0, 0, 256, 1 << 20][random.below(4)]));
            (0..polls).for_each(|_| offloader.poll());
            while offloader.step() {
                yield_now();
            }
        });
    }
    has_offloader
}

/// Starts a thread that calls `work` after every `flushes` flushes of the writer.
fn repeat(
    name: &'static str,
    oracle: &Rc<Oracle>,
    flushes: usize,
    mut work: impl FnMut() + 'static,
) {
    let oracle = Rc::clone(oracle);
    if exercises(name) {
        spawn(name, move || {
            while !oracle.is_done.get() {
                oracle.wait_for_flushes(flushes);
                work();
            }
        });
    }
}

/// A handle to the checkpoint thread, which compares each file with the model.
#[derive(Default)]
pub(super) struct Checkpointer {
    jobs: Queue<Job>,
    result: RefCell<Option<Input>>,
}

impl Checkpointer {
    pub(super) fn start(oracle: &Rc<Oracle>, disk: &TestDisk) -> Rc<Self> {
        let handle = Rc::<Self>::default();
        let (this, oracle, mut disk) = (Rc::clone(&handle), Rc::clone(oracle), disk.clone());
        spawn("checkpoint", move || {
            let mut jobs = Vec::new();
            while this.jobs.take(&mut jobs, None) {
                for job in jobs.drain(..) {
                    let input = write(&oracle, &mut disk, job);
                    this.result.replace(Some(input));
                }
            }
        });
        handle
    }

    pub(super) fn submit(&self, job: Job) {
        self.jobs.push(job);
    }

    pub(super) fn has_result(&self) -> bool {
        self.result.borrow().is_some()
    }

    pub(super) fn take_result(&self) -> Option<Input> {
        self.result.take()
    }

    pub(super) fn stop(&self) {
        self.jobs.close();
    }
}

fn write(oracle: &Oracle, disk: &mut TestDisk, job: Job) -> Input {
    let index = job.index().0 as usize;
    let subject = format!("the checkpoint at log index {index}");
    let (written, input) = replica::run_checkpoint(disk, job);
    if let Err(error) = written {
        fail("Failed checkpoint", format!("{subject}: {error}"));
    }
    let loaded = checkpoint::load(disk.bytes(DATABASE).into());
    let rows = loaded.and_then(|loaded| loaded.rows.collect::<Result<Vec<_>, _>>());
    let expected = oracle.rows(oracle.script.states[index]);
    let rows = rows.map_err(|error| error.to_string());
    expect_equal("Corrupt checkpoint", &subject, rows, Ok(expected));
    input
}
