//! A simulated object store. Each request takes effect atomically, but it can be slow, can fail
//! before or after it takes effect, and can take effect after its sender has given up or crashed.
//!
//! Listings are read-after-write consistent, and a delayed write never replaces a write that was
//! sent later, as on S3. The backup format depends on both.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use quorate_backup::{BackupTargetError, ObjectStore};
use quorate_core::primitives::types::MemberId;

use crate::engine::backup::journal::Journal;
use crate::runtime::initial_members::name;
use crate::runtime::random::Stream;

/// The longest delay of a request to a flaky store, which is many election timeouts.
pub(super) const DELAY_MAX_MS: u64 = 25_000;
/// A flaky store mishandles one request in this many in each of its five ways.
const FLAKY_ONE_IN: u64 = 150;
/// Checksums end every object, so its last bytes stand for its content in the trace hash.
const HASHED_BYTES: usize = 32;

/// A member of one of the simulated clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host {
    pub(super) site: usize,
    pub(super) member: MemberId,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}/{}", self.site + 1, name(self.member))
    }
}

pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Stored>,
    /// The objects that a writer has deleted, and that writer.
    pub(super) removed: BTreeMap<String, Host>,
    /// The objects that a fault has ever deleted or corrupted.
    pub(super) tampered: BTreeSet<String>,
    /// The changes that writers have made, for the caller to take.
    pub(super) changes: Vec<(Host, Change)>,
    pub(super) flaky_until_ms: u64,
    pub(super) outage_until_ms: u64,
    /// The time before which no request of each host takes effect.
    pub(super) stalled_until_ms: BTreeMap<Host, u64>,
    /// The time before which no listing of snapshots and segments completes.
    pub(super) listings_stalled_until_ms: u64,
    now_ms: u64,
    random: Stream,
    /// The objects that have reached the version limit, and can never be overwritten again.
    full: BTreeSet<String>,
    requests: u64,
    in_flight: Vec<Request>,
}

pub(super) struct Stored {
    pub(super) content: Bytes,
    pub(super) writer: Host,
    pub(super) is_damaged: bool,
    /// The number of the request that wrote the object.
    request: u64,
}

pub(super) enum Change {
    Stored(String, Bytes),
    /// The path of a deleted object, and the host that had written it.
    Removed(String, Host),
}

struct Request {
    number: u64,
    sender: Host,
    operation: Operation,
    effect_at_ms: u64,
    reply: Rc<Cell<Option<Reply>>>,
}

enum Operation {
    List(String),
    Read(String),
    Put(String, Bytes),
    Remove(String),
}

/// The objects that a request has read. A write reads none.
type Reply = Vec<(String, Bytes)>;

/// The way in which the store handles a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Normal,
    Rejected,
    SlowRequest,
    SlowResponse,
    LostResponse,
    /// The sender times out at once, and the request takes effect later.
    Abandoned,
}

impl Store {
    pub(super) fn new(random: Stream) -> Self {
        Self {
            objects: BTreeMap::new(),
            removed: BTreeMap::new(),
            tampered: BTreeSet::new(),
            changes: Vec::new(),
            flaky_until_ms: 0,
            outage_until_ms: 0,
            stalled_until_ms: BTreeMap::new(),
            listings_stalled_until_ms: 0,
            now_ms: 0,
            random,
            full: BTreeSet::new(),
            requests: 0,
            in_flight: Vec::new(),
        }
    }

    /// Executes the requests that are due at `now_ms`. Returns whether there were any.
    pub(super) fn advance(&mut self, now_ms: u64, journal: &mut Journal) -> bool {
        self.now_ms = now_ms;
        let is_due = |request: &mut Request| request.effect_at_ms <= now_ms;
        let due: Vec<_> = self.in_flight.extract_if(.., is_due).collect();
        let has_executed = !due.is_empty();
        for request in due {
            self.execute(request, journal);
        }
        has_executed
    }

    /// Loses an object.
    pub(super) fn lose(&mut self, path: &str) {
        self.objects.remove(path);
        self.tampered.insert(path.to_owned());
    }

    /// Returns the paths that contain `part`.
    pub(super) fn paths(&self, part: &str) -> Vec<String> {
        let paths = self.objects.keys().filter(|it| it.contains(part));
        paths.cloned().collect()
    }

    /// Flips a bit in an object, or truncates the object.
    pub(super) fn damage(&mut self, path: &str) {
        let Some(object) = self.objects.get_mut(path).filter(|it| !it.is_damaged) else {
            return;
        };
        let mut content = object.content.to_vec();
        let at = self.random.below(content.len() as u64) as usize;
        match self.random.below(4) {
            0 => content.truncate(at),
            _ => content[at] ^= 1 << self.random.below(8),
        }
        object.content = content.into();
        object.is_damaged = true;
        self.tampered.insert(path.to_owned());
    }

    fn sample_fate(&mut self, operation: &Operation) -> Fate {
        let is_full = matches!(operation, Operation::Put(path, _) if self.full.contains(path));
        if is_full || self.now_ms < self.outage_until_ms {
            return Fate::Rejected;
        }
        match (self.now_ms < self.flaky_until_ms).then(|| self.random.below(FLAKY_ONE_IN)) {
            Some(0) => Fate::SlowRequest,
            Some(1) => Fate::SlowResponse,
            Some(2) => Fate::LostResponse,
            Some(3) => Fate::Abandoned,
            Some(4) if let Operation::Put(path, _) = operation => {
                let is_head = path.contains("/heads/");
                self.full.extend(is_head.then(|| path.clone()));
                Fate::Rejected
            }
            _ => Fate::Normal,
        }
    }

    fn execute(&mut self, request: Request, journal: &mut Journal) {
        let sender = request.sender;
        let reply = self.read(&request.operation);
        match request.operation {
            Operation::List(_) | Operation::Read(_) => {}
            Operation::Put(path, content) => {
                let checksum = &content[content.len().saturating_sub(HASHED_BYTES)..];
                let event = format!("{sender} writes {path}");
                journal.events.push((event, checksum.to_vec()));
                let current = self.objects.get(&path);
                if current.is_none_or(|it| it.request < request.number) {
                    let change = Change::Stored(path.clone(), content.clone());
                    self.changes.push((sender, change));
                    let object = Stored {
                        content,
                        writer: sender,
                        is_damaged: false,
                        request: request.number,
                    };
                    self.objects.insert(path, object);
                }
            }
            Operation::Remove(path) => {
                journal.log(format!("{sender} deletes {path}"));
                if let Some(object) = self.objects.remove(&path) {
                    let change = Change::Removed(path.clone(), object.writer);
                    self.changes.push((sender, change));
                    self.removed.insert(path, sender);
                }
            }
        }
        request.reply.set(Some(reply));
    }

    fn read(&self, operation: &Operation) -> Reply {
        let pair = |(path, object): (&String, &Stored)| (path.clone(), object.content.clone());
        match operation {
            Operation::List(prefix) => {
                let objects = self.objects.iter().filter(|it| it.0.starts_with(prefix));
                objects.map(pair).collect()
            }
            Operation::Read(path) => Vec::from_iter(self.objects.get_key_value(path).map(pair)),
            Operation::Put(..) | Operation::Remove(_) => Vec::new(),
        }
    }
}

/// A client of the store. Its futures make progress when they are polled after
/// [`Store::advance`].
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) store: Rc<RefCell<Store>>,
    /// `None` for the checker, which only reads, and sees neither delays nor errors.
    pub(super) sender: Option<Host>,
}

impl Connection {
    async fn send(&self, operation: Operation) -> Result<Reply, BackupTargetError> {
        let Some(sender) = self.sender else {
            return Ok(self.store.borrow().read(&operation));
        };
        let (name, path) = match &operation {
            Operation::List(path) => ("list", path.clone()),
            Operation::Read(path) => ("read", path.clone()),
            Operation::Put(path, _) => ("write", path.clone()),
            Operation::Remove(path) => ("remove", path.clone()),
        };
        let failure = |problem| Err(error(name, &path, problem));
        let reply = Rc::new(Cell::new(None));
        let (fate, reply_at_ms) = self.enqueue(sender, operation, &reply);
        match fate {
            Fate::Rejected => return failure("service unavailable"),
            Fate::Abandoned => return failure("timed out"),
            _ => {}
        }
        let arrived = || (self.store.borrow().now_ms >= reply_at_ms).then(|| reply.take())?;
        let reply = poll_fn(|_| arrived().map_or(Poll::Pending, Poll::Ready)).await;
        match fate {
            Fate::LostResponse => failure("connection reset"),
            _ => Ok(reply),
        }
    }

    /// Returns the fate of the request, and the earliest time of its response.
    fn enqueue(
        &self,
        sender: Host,
        operation: Operation,
        reply: &Rc<Cell<Option<Reply>>>,
    ) -> (Fate, u64) {
        let store = &mut *self.store.borrow_mut();
        let fate = store.sample_fate(&operation);
        let late_ms = store.now_ms + store.random.below(DELAY_MAX_MS);
        let mut effect_at_ms = match fate {
            Fate::Rejected => return (fate, 0),
            Fate::SlowRequest | Fate::Abandoned => late_ms,
            // Half of all requests wait for the next tick, so that those of other hosts interleave.
            _ => store.now_ms + store.random.below(2),
        };
        effect_at_ms = effect_at_ms.max(*store.stalled_until_ms.get(&sender).unwrap_or(&0));
        if matches!(&operation, Operation::List(prefix) if !prefix.ends_with("heads")) {
            effect_at_ms = effect_at_ms.max(store.listings_stalled_until_ms);
        }
        store.requests += 1;
        store.in_flight.push(Request {
            number: store.requests,
            sender,
            operation,
            effect_at_ms,
            reply: Rc::clone(reply),
        });
        let is_slow = fate == Fate::SlowResponse;
        (fate, if is_slow { late_ms } else { 0 })
    }
}

impl ObjectStore for Connection {
    async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, BackupTargetError> {
        let objects = self.send(Operation::List(prefix.to_owned())).await?;
        let sizes = objects.into_iter().map(|it| (it.0, it.1.len() as u64));
        Ok(sizes.collect())
    }

    async fn read(&self, path: &str) -> Result<Bytes, BackupTargetError> {
        let object = self.send(Operation::Read(path.to_owned())).await?.pop();
        Ok(object.ok_or_else(|| error("read", path, "no such key"))?.1)
    }

    async fn contains(&self, path: &str) -> Result<bool, BackupTargetError> {
        let objects = self.send(Operation::Read(path.to_owned())).await?;
        Ok(!objects.is_empty())
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), BackupTargetError> {
        let put = Operation::Put(path.to_owned(), content);
        self.send(put).await.map(drop)
    }

    async fn remove(&self, path: &str) -> Result<(), BackupTargetError> {
        let remove = Operation::Remove(path.to_owned());
        self.send(remove).await.map(drop)
    }
}

fn error(operation: &'static str, path: &str, problem: &str) -> BackupTargetError {
    BackupTargetError {
        operation,
        path: path.to_owned(),
        problem: problem.to_owned(),
    }
}
