//! Differential test: sends the same random operations to Quorate and etcd, and compares every
//! response.

mod generate;
mod server;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_testkit::requests;

use crate::flags::positive;
use generate::{Generator, Operation, Revisions};
use server::{NormalizedResponse, Server, debug_truncated};
use watches::{SENTINEL_KEY, WatchMessage};

/// Options of the `differential` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Client endpoint of an empty Quorate member.
    #[arg(long, default_value = "127.0.0.1:2379")]
    ours: String,
    /// The member at --ours runs etcd too, which omits the leases from a keys-only range.
    #[arg(long)]
    ours_is_etcd: bool,
    /// Client endpoint of an empty etcd member.
    #[arg(long, default_value = "127.0.0.1:12379")]
    etcd: String,
    /// Number of operations to send.
    #[arg(long, default_value_t = 200_000)]
    operations: u64,
    /// Seed for generating the operations.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of operations between comparisons of watch events.
    #[arg(long, default_value_t = 250, value_parser = positive::<u64>())]
    round: u64,
    /// Stop after this many differences.
    #[arg(long, default_value_t = 10)]
    differences_max: usize,
}

/// After creating a watch that starts at a past revision, the test waits this long before it
/// compacts. etcd sends past events to such a watch only every 100 ms, so an earlier compaction
/// could cancel the watch before it has caught up.
const WATCH_CATCH_UP_DELAY: Duration = Duration::from_millis(350);
/// The timeout for both servers to deliver the same watch messages.
const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for both servers to finish a compaction.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(5);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

struct Run {
    ours: Server,
    etcd: Server,
    revisions: Revisions,
    counts: BTreeMap<&'static str, u64>,
    rejections: BTreeMap<String, u64>,
    differences: Vec<String>,
    events: u64,
    response_bytes: usize,
    /// The time at which the test last created a watch with an explicit start revision.
    last_historical_watch: Option<Instant>,
    /// IDs of the watches that etcd canceled but Quorate did not. On etcd, each of these watches
    /// was still catching up when a compaction removed revisions that it needed. The test does not
    /// compare these watches.
    compacted_watches: BTreeSet<i64>,
}

/// Runs the test. Returns `true` if the servers never differed.
pub(crate) async fn run(options: Options) -> Result<bool, String> {
    let mut ours = Server::connect("ours", &options.ours).await?;
    if options.ours_is_etcd {
        ours = ours.emulating_keys_only();
    }
    let mut run = Run {
        ours,
        etcd: Server::connect("etcd", &options.etcd)
            .await?
            .emulating_keys_only(),
        revisions: Revisions {
            revision: 1,
            compacted: 0,
        },
        counts: BTreeMap::new(),
        rejections: BTreeMap::new(),
        differences: Vec::new(),
        events: 0,
        response_bytes: 0,
        last_historical_watch: None,
        compacted_watches: BTreeSet::new(),
    };
    let mut generator = Generator::new(options.seed);
    let started = Instant::now();
    for number in 1..=options.operations {
        let operation = generator.next(run.revisions);
        match &operation {
            Operation::Compact(_) => {
                run.let_watchers_catch_up().await;
                run.compare_watches(number).await;
            }
            // Compare the watch events before canceling, because etcd may drop a watch's unsent
            // events when the watch is canceled.
            Operation::WatchCancel(_) => run.compare_watches(number).await,
            Operation::WatchCreate(create) if run.compacted_watches.contains(&create.watch_id) => {
                continue;
            }
            Operation::WatchCreate(create) if create.start_revision > 0 => {
                run.last_historical_watch = Some(Instant::now())
            }
            _ => {}
        }
        run.compare_operation(number, &operation).await;
        if number % options.round == 0 || number == options.operations {
            run.compare_watches(number).await;
        }
        if number % 10_000 == 0 {
            eprintln!(
                "{number} operations, revision {}, {:.0?}",
                run.revisions.revision,
                started.elapsed()
            );
        }
        if run.differences.len() >= options.differences_max {
            break;
        }
    }
    run.report(started.elapsed());
    Ok(run.differences.is_empty())
}

impl Run {
    async fn compare_operation(&mut self, number: u64, operation: &Operation) {
        let (ours, etcd) = self.send_to_both(operation).await;
        *self.counts.entry(operation.name()).or_default() += 1;
        self.response_bytes += server::encoded_bytes(&etcd);
        if let NormalizedResponse::Refused(_, text) = &etcd {
            *self.rejections.entry(text.clone()).or_default() += 1;
        }
        if let Some(revision) = etcd.revision() {
            self.revisions.revision = self.revisions.revision.max(revision);
        }
        if let (Operation::Compact(request), NormalizedResponse::Compact(_)) = (operation, &etcd) {
            self.revisions.compacted = request.revision;
        }
        if ours != etcd {
            let request = debug_truncated(operation);
            self.record_difference(format!(
                "operation {number}: {request}\n  ours: {}\n  etcd: {}",
                debug_truncated(&ours),
                debug_truncated(&etcd)
            ));
        }
    }

    /// Sends an operation to both servers and returns (Quorate's response, etcd's response).
    ///
    /// A `HashKV` request at the compaction revision races with the compaction. Until the
    /// compaction finishes, a server computes the hash from its current data. Afterward, it returns
    /// the hash that the compaction stored, which is different. Such a request is therefore retried
    /// until both servers have finished compacting.
    async fn send_to_both(
        &mut self,
        operation: &Operation,
    ) -> (NormalizedResponse, NormalizedResponse) {
        let deadline = Instant::now() + COMPACTION_TIMEOUT;
        loop {
            let both = tokio::join!(self.ours.execute(operation), self.etcd.execute(operation));
            let is_compacting = match &both {
                (NormalizedResponse::HashKv(ours), NormalizedResponse::HashKv(etcd)) => {
                    ours.hash_revision == self.revisions.compacted
                        && ours.compact_revision != etcd.compact_revision
                }
                _ => false,
            };
            if !is_compacting || Instant::now() > deadline {
                return both;
            }
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
        }
    }

    async fn let_watchers_catch_up(&mut self) {
        if let Some(created) = self.last_historical_watch.take() {
            tokio::time::sleep(WATCH_CATCH_UP_DELAY.saturating_sub(created.elapsed())).await;
        }
    }

    /// Compares the messages that each watch has received from the two servers. To know when the
    /// watch streams are up to date, it first writes [`SENTINEL_KEY`] and waits for both streams to
    /// deliver that event. `number` is the current operation's number, for error messages.
    async fn compare_watches(&mut self, number: u64) {
        let put = requests::put(SENTINEL_KEY, "");
        self.compare_operation(number, &Operation::Put(put)).await;
        let target = self.revisions.revision;
        let deadline = Instant::now() + WATCH_TIMEOUT;
        loop {
            let has_sentinel = |server: &Server| server.watches.sentinel_revision() >= target;
            if has_sentinel(&self.ours) && has_sentinel(&self.etcd) && self.watch_counts_agree() {
                break;
            }
            let (ours, etcd) = (&mut self.ours.watches, &mut self.etcd.watches);
            let should_give_up =
                !ours.errors().is_empty() || !etcd.errors().is_empty() || Instant::now() > deadline;
            if should_give_up {
                break;
            }
            let changed = async {
                tokio::select! { () = ours.changed() => {}, () = etcd.changed() => {} }
            };
            let _ = tokio::time::timeout(Duration::from_millis(200), changed).await;
        }
        for server in [&self.ours, &self.etcd] {
            let (name, errors) = (server.name, server.watches.errors());
            if !errors.is_empty() {
                self.differences
                    .push(format!("{name}: {}", errors.join("; ")));
                return;
            }
        }
        self.compare_watch_messages(number);
    }

    /// Whether etcd and Quorate have delivered the same number of messages to each watch. Ignores a
    /// watch if a compaction canceled it on etcd but not on Quorate.
    fn watch_counts_agree(&self) -> bool {
        let counts_of = |server: &Server| {
            let mut counts = server.watches.counts();
            counts.retain(|id, count| *count > 0 && !self.compacted_watches.contains(id));
            counts
        };
        counts_of(&self.ours) == counts_of(&self.etcd)
    }

    fn compare_watch_messages(&mut self, number: u64) {
        let ((ours, ours_rejected), (etcd, etcd_rejected)) =
            (self.ours.watches.take(), self.etcd.watches.take());
        if ours_rejected != etcd_rejected {
            self.record_difference(format!(
                "rejected watches up to operation {number}:\n  ours: {ours_rejected:?}\n  etcd: {etcd_rejected:?}"
            ));
        }
        for (id, expected) in &etcd {
            self.events += expected.len() as u64;
            let actual = ours.get(id).map_or(&[][..], Vec::as_slice);
            if self.compacted_watches.contains(id)
                || self.is_compacted_on_etcd_only(*id, actual, expected)
            {
                continue;
            }
            if actual != expected {
                let at = actual
                    .iter()
                    .zip(expected)
                    .take_while(|(ours, etcd)| ours == etcd)
                    .count();
                let (ours, etcd) = (
                    debug_truncated(&actual.get(at)),
                    debug_truncated(&expected.get(at)),
                );
                let lengths = format!("{} and {}", actual.len(), expected.len());
                self.record_difference(format!(
                    "watch {id} up to operation {number} differs at message {at} (message counts: \
                     {lengths}):\n  ours: {ours}\n  etcd: {etcd}"
                ));
            }
        }
        for (id, messages) in &ours {
            if !etcd.contains_key(id) && !self.compacted_watches.contains(id) {
                let first = messages.first();
                self.record_difference(format!(
                    "watch {id} up to operation {number}: only Quorate sent {first:?}"
                ));
            }
        }
    }

    /// Returns whether the only difference for watch `id` is that etcd canceled it after a
    /// compaction, while Quorate did not. The messages that etcd delivered before the cancellation
    /// must be a prefix of Quorate's messages. If so, also adds the watch to `compacted_watches`,
    /// which excludes it from later comparisons.
    ///
    /// Such a cancellation depends on timing, so it is not reported as a difference. etcd sends
    /// past events on a timer, and a compaction can remove them before the timer fires.
    fn is_compacted_on_etcd_only(
        &mut self,
        id: i64,
        ours: &[WatchMessage],
        etcd: &[WatchMessage],
    ) -> bool {
        let Some((last, before)) = etcd.split_last() else {
            return false;
        };
        let is_compacted = matches!(
            last,
            WatchMessage::Canceled {
                compact_revision: 1..,
                ..
            }
        ) && ours.starts_with(before)
            && ours != etcd;
        if is_compacted {
            self.compacted_watches.insert(id);
        }
        is_compacted
    }

    fn record_difference(&mut self, text: String) {
        eprintln!("DIFFERENCE {text}");
        self.differences.push(text);
    }

    fn report(&self, elapsed: Duration) {
        let total: u64 = self.counts.values().sum();
        println!(
            "{total} operations in {elapsed:.1?}, revision {}, {} watch messages",
            self.revisions.revision, self.events
        );
        println!(
            "{} bytes of range and transaction responses compared",
            self.response_bytes
        );
        for (name, count) in &self.counts {
            println!("  {name:<20} {count:>8}");
        }
        println!("rejected by etcd:");
        for (text, count) in &self.rejections {
            println!("  {count:>8}  {text}");
        }
        println!(
            "{} watches canceled by a compaction on etcd only",
            self.compacted_watches.len()
        );
        println!("{} differences", self.differences.len());
    }
}
