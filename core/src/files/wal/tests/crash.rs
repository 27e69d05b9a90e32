//! Model-based crash tests: the WAL must recover from a crash or power loss at any step.

use proptest::prelude::*;

use super::*;

/// The state that recovery returns, in a form that can be compared with the model.
#[derive(Clone, Debug, PartialEq)]
struct LogState {
    hard_state: HardState,
    snapshot_index: u64,
    /// The index, term and payload of each entry after `snapshot_index`.
    entries: Vec<(u64, u64, Vec<u8>)>,
}

impl LogState {
    fn from_recovered(recovered: &Recovered<TestDisk>) -> Self {
        Self {
            hard_state: recovered.hard_state,
            snapshot_index: recovered.snapshots.last().unwrap().index.0,
            entries: recovered
                .entries
                .iter()
                .map(|e| (e.index, e.term, e.payload().to_vec()))
                .collect(),
        }
    }
}

/// A reference model of the WAL, which tracks the expected state after each record.
#[derive(Clone, Debug, Default)]
struct Model {
    hard_state: HardState,
    snapshots: Vec<u64>,
    entries: std::collections::BTreeMap<u64, (u64, Vec<u8>)>,
    /// The expected recovery result after each record.
    history: Vec<LogState>,
    /// The length of the prefix of `history` whose records have been synced.
    synced: usize,
}

impl Model {
    fn new() -> Self {
        let mut model = Self {
            snapshots: vec![0],
            ..Self::default()
        };
        model.record();
        model.synced = 1;
        model
    }

    fn current_state(&self) -> LogState {
        let commit = self.hard_state.commit;
        let begin = *self
            .snapshots
            .iter()
            .rfind(|&&index| index <= commit)
            .unwrap();
        let entries = self.entries.range(begin + 1..);
        LogState {
            hard_state: self.hard_state,
            snapshot_index: begin,
            entries: entries
                .map(|(&index, (term, payload))| (index, *term, payload.clone()))
                .collect(),
        }
    }

    fn record(&mut self) {
        self.history.push(self.current_state());
    }

    fn last(&self) -> u64 {
        let begin = *self.snapshots.last().unwrap();
        self.entries
            .keys()
            .next_back()
            .map_or(begin, |&last| last.max(begin))
    }

    fn apply(&mut self, write: &Write) {
        if let Some(snapshot) = &write.snapshot {
            let restarts = snapshot.index.0 > self.last();
            self.snapshots.push(snapshot.index.0);
            if restarts {
                self.record_unchanged();
                self.entries.clear();
                let state = write.hard_state.unwrap_or(self.hard_state);
                self.hard_state = HardState {
                    commit: snapshot.index.0,
                    ..state
                };
            }
            self.record();
        }
        for entry in &write.entries {
            self.entries.split_off(&entry.index);
            self.entries
                .insert(entry.index, (entry.term, entry.payload().to_vec()));
            self.record();
        }
        if let Some(state) = write.hard_state {
            self.hard_state = state;
            self.record();
        }
    }

    /// Appends a copy of the last state to `history`. Call this for a WAL record that does not
    /// change what recovery returns, namely a snapshot record whose index is not committed yet.
    fn record_unchanged(&mut self) {
        let before = self.history.last().unwrap().clone();
        self.history.push(before);
    }

    /// Asserts that the recovered state, `observed`, is one that the model has passed through and
    /// includes all synced records. Then resets the model to that state.
    fn check_recovery(&mut self, observed: &LogState) {
        let found = self.history.iter().rposition(|past| past == observed);
        let history = &self.history;
        let found = found.unwrap_or_else(|| panic!("{observed:?} is not in {history:#?}"));
        assert!(
            found + 1 >= self.synced || self.history[self.synced - 1] == *observed,
            "synced records were lost: recovered {} of {}",
            found + 1,
            self.synced
        );
        self.history = vec![observed.clone()];
        self.synced = 1;
        self.hard_state = observed.hard_state;
        self.snapshots = vec![observed.snapshot_index];
        let entries = observed.entries.iter();
        self.entries = entries
            .map(|(index, term, payload)| (*index, (*term, payload.clone())))
            .collect();
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Appends entries with payloads of the given `sizes`. The new entries overwrite up to `back`
    /// entries at the end of the log. If `zeros` is true, the payloads end in zeros, so that they
    /// resemble a torn write. If `commit` is true, the commit index advances too.
    Append {
        back: u64,
        sizes: Vec<usize>,
        zeros: bool,
        commit: bool,
    },
    /// Appends a snapshot record at the commit index.
    Checkpoint,
    /// Installs a snapshot from the leader. The snapshot's index is `ahead` entries past the end of
    /// the log. If `entries` is true, the same write also appends two entries after the snapshot.
    Install {
        ahead: u64,
        entries: bool,
    },
    Flush,
    Sync,
    /// Fails one fsync, after which the process exits. The disk is otherwise healthy.
    FailSync(u64),
    Purge,
    /// Kills the process, without a power loss.
    Kill,
    PowerLoss(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let append = (
        0..4_u64,
        prop::collection::vec(prop_oneof![0..40_usize, 0..1500_usize], 1..5),
        any::<bool>(),
        any::<bool>(),
    )
        .prop_map(|(back, sizes, zeros, commit)| Step::Append {
            back: back.saturating_sub(1),
            sizes,
            zeros,
            commit,
        });
    let install =
        (1..5_u64, any::<bool>()).prop_map(|(ahead, entries)| Step::Install { ahead, entries });
    let step = prop_oneof![
        8 => append,
        1 => Just(Step::Checkpoint),
        1 => install,
        1 => Just(Step::Flush),
        4 => Just(Step::Sync),
        1 => any::<u64>().prop_map(Step::FailSync),
        1 => Just(Step::Purge),
        1 => Just(Step::Kill),
        2 => any::<u64>().prop_map(Step::PowerLoss),
    ];
    prop::collection::vec(step, 1..40)
}

/// A WAL under test, with its disk and its reference model.
struct Harness {
    disk: TestDisk,
    wal: Wal<TestDisk>,
    model: Model,
    segment_bytes: u64,
    term: u64,
    fill: u8,
}

impl Harness {
    fn new(segment_bytes: u64) -> Self {
        let disk = TestDisk::with_directory("member");
        let wal = create(&disk, segment_bytes);
        Self {
            disk,
            wal,
            model: Model::new(),
            segment_bytes,
            term: 1,
            fill: 0,
        }
    }

    fn entries(&mut self, first: u64, sizes: &[usize], zeros: bool) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (index, &size) in (first..).zip(sizes) {
            self.fill = self.fill % 255 + 1;
            let mut payload = vec![self.fill; size];
            if zeros {
                payload[size / 3..].fill(0);
            }
            entries.push(Entry {
                data: Some(payload.into()),
                ..entry(self.term, index, b"")
            });
        }
        entries
    }

    fn append(&mut self, write: &Write) -> Result<(), WalError> {
        self.wal.append(write)?;
        self.model.apply(write);
        Ok(())
    }

    fn run(&mut self, step: &Step) -> Result<(), WalError> {
        let commit = self.model.hard_state.commit;
        match step {
            Step::Append {
                back,
                sizes,
                zeros,
                commit: commits,
            } => {
                let first = self.model.last().saturating_sub(*back).max(commit) + 1;
                self.term += u64::from(first <= self.model.last());
                let entries = self.entries(first, sizes, *zeros);
                let last = first + sizes.len() as u64 - 1;
                let hard_state = commits.then_some(state(self.term, commit.max(last - 1)));
                self.append(&write(entries, hard_state))?;
            }
            Step::Checkpoint if commit > self.model.snapshots.last().copied().unwrap_or(0) => {
                let term = self
                    .model
                    .entries
                    .get(&commit)
                    .map_or(self.term, |(term, _)| *term);
                self.append(&snapshot_write(commit, term))?;
            }
            Step::Checkpoint => {}
            Step::Install { ahead, entries } => {
                self.term += 1;
                let index = self.model.last() + ahead;
                let entries = if *entries {
                    self.entries(index + 1, &[10, 600], false)
                } else {
                    vec![]
                };
                let install = write(entries, Some(state(self.term, index)));
                self.append(&Write {
                    snapshot: Some(snapshot(index, self.term)),
                    ..install
                })?;
            }
            Step::Flush => self.wal.flush()?,
            Step::Sync => {
                self.wal.sync()?;
                self.model.synced = self.model.history.len();
            }
            Step::FailSync(seed) => {
                self.disk.fail_sync(Random(*seed));
                if self.wal.sync().is_ok() {
                    self.model.synced = self.model.history.len(); // Nothing needed syncing.
                }
                self.crash(None);
            }
            Step::Purge => {
                self.wal.purge_before(Index(commit), 2)?;
            }
            Step::Kill => self.crash(None),
            Step::PowerLoss(seed) => self.crash(Some(Random(*seed))),
        }
        Ok(())
    }

    fn crash(&mut self, power_loss: Option<Random>) {
        self.disk.fail_from(None);
        self.disk = match power_loss {
            None => self.disk.copy(),
            Some(mut random) => self.disk.power_loss(&mut random),
        };
        let recovered = reopen(&self.disk, self.segment_bytes).unwrap();
        self.model
            .check_recovery(&LogState::from_recovered(&recovered));
        // Recovered data must be durable: an immediate power loss must not change it.
        let again = reopen(&self.disk.power_loss(&mut Random(7)), self.segment_bytes).unwrap();
        assert_eq!(
            LogState::from_recovered(&again),
            LogState::from_recovered(&recovered)
        );
        assert_eq!(again.repair, None);
        self.wal = recovered.wal;
        self.term = self.term.max(self.model.hard_state.term) + 1;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]
    #[test]
    fn crash_leaves_a_prefix_with_all_synced_records(
        steps in steps(),
        segment_bytes in prop_oneof![Just(1024_u64), Just(4096), Just(16_384)],
        last in any::<u64>(),
    ) {
        let mut harness = Harness::new(segment_bytes);
        for step in &steps {
            harness.run(step).unwrap();
        }
        harness.crash(Some(Random(last)));
    }
}

#[test]
fn recovers_from_a_crash_at_every_disk_operation() {
    let append = |sizes: &[usize]| Step::Append {
        back: 0,
        sizes: sizes.to_vec(),
        zeros: false,
        commit: true,
    };
    let steps = [
        append(&[100, 900]),
        Step::Sync,
        append(&[1200, 700]),
        append(&[20]),
        Step::Sync,
        Step::Checkpoint,
        append(&[1500]),
        Step::Sync,
        append(&[900, 900]),
        Step::Sync,
        Step::Checkpoint,
        Step::Sync,
        Step::Purge,
        Step::Install {
            ahead: 3,
            entries: true,
        },
        Step::Sync,
        append(&[1500, 1500]),
        append(&[800]),
        Step::Sync,
        Step::Checkpoint,
        Step::Sync,
        Step::Purge,
    ];
    let total = {
        let mut harness = Harness::new(4096);
        steps.iter().for_each(|step| harness.run(step).unwrap());
        harness.disk.operations()
    };
    assert!(total > 40, "{total} operations");
    for fail_from in 0..total {
        for seed in 0..12 {
            let mut harness = Harness::new(4096);
            let start = harness.disk.operations();
            harness.disk.fail_from(Some(start.max(fail_from)));
            let failed = steps.iter().any(|step| {
                let before = harness.model.clone();
                let result = harness.run(step);
                if result.is_err() && matches!(step, Step::Append { .. } | Step::Install { .. }) {
                    harness.model = before; // The failed append wrote no record.
                }
                result.is_err()
            });
            assert!(failed);
            harness.crash((seed > 0).then_some(Random(seed)));
        }
    }
}

#[test]
fn creation_is_atomic_under_power_loss() {
    for fail_from in 0.. {
        let disk = TestDisk::with_directory("member");
        disk.fail_from(Some(disk.operations() + fail_from));
        let done = Wal::create(disk.clone(), options(4096), METADATA).is_ok();
        disk.fail_from(None);
        for seed in 0..20 {
            let disk = disk.power_loss(&mut Random(seed));
            if super::super::exists(&disk, &options(4096)).unwrap() {
                assert_eq!(reopen(&disk, 4096).unwrap().metadata, METADATA);
            } else {
                assert!(!done);
                Wal::create(disk, options(4096), METADATA).unwrap();
            }
        }
        if done {
            assert!(fail_from > 5);
            return;
        }
    }
}

/// Simulates a process crash before an fsync, so that recovery reads data that is only in the page
/// cache. Recovery also repairs the WAL's torn tail. It must sync both the data and the repair, so
/// that a later power loss changes nothing.
#[test]
fn recovered_entries_and_tail_repair_are_durable() {
    let disk = TestDisk::with_directory("member");
    let mut wal = create(&disk, 8192);
    store(&mut wal, 1, b"synced", None);
    let last = write(
        vec![entry(1, 2, b"written"), entry(1, 3, &[b'x'; 2000])],
        None,
    );
    wal.append(&last).unwrap();
    wal.flush().unwrap();
    let path = wal.segments[0].path.clone();
    drop(wal);
    // Simulate a torn write: one sector of the last entry is lost, but later sectors survive.
    let mut file = disk.clone().open(&path).unwrap();
    file.write_at(1024, &[0; 512]).unwrap();
    let recovered = reopen(&disk, 8192).unwrap();
    assert_eq!(indexes(&recovered.entries), [1, 2]);
    assert!(recovered.repair.is_some());
    drop(recovered);
    for seed in 0..50 {
        let after = reopen(&disk.power_loss(&mut Random(seed)), 8192).unwrap();
        assert_eq!((indexes(&after.entries), after.repair), (vec![1, 2], None));
    }
}
