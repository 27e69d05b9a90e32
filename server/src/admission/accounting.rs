//! Per-client resource accounting: attributes requests, bytes and time to the client that caused
//! them.
//!
//! While a thread polls a connection, a thread-local holds that connection's [`Account`]. Work that
//! is moved to another thread is charged to the same client. Metrics report the costliest clients.

use std::cell::RefCell;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use http::HeaderMap;
use http::header::USER_AGENT;
use quorate_net::rt::Remote;

use super::probe::Probe;
use crate::telemetry::metrics::{Client, Cost, Costs};

static NEXT_CONNECTION: AtomicU64 = AtomicU64::new(1);

/// The sender of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    /// Identifies the user, or else the source address.
    pub(crate) client: u64,
    pub(crate) connection: u64,
}

impl Source {
    /// The bit that [`Self::for_writes`] changes in both fields.
    const WRITES: u64 = 1 << 63;

    /// Returns the source that pays for the responses to this connection's writes. It counts as a
    /// separate client, so that reads and writes never wait for each other's share. A write that
    /// waited behind reads would time out, and a lost write keeps its share until it times out.
    pub(crate) fn for_writes(self) -> Self {
        Self {
            client: self.client ^ Self::WRITES,
            connection: self.connection | Self::WRITES,
        }
    }

    /// Identifies the connection, for reads and writes alike.
    pub(super) fn link(self) -> u64 {
        self.connection & !Self::WRITES
    }
}

/// Tracks the resources (requests, bytes and time) that one connection's client has used during the
/// current poll of that connection.
struct Account {
    client: Arc<Client>,
    remote: Remote,
    source: Source,
    probe: Arc<Probe>,
    spent: Cost,
    /// The total resource usage of every client. After each poll of this connection, `spent` is
    /// added to the total for `client`.
    costs: Arc<Costs>,
}

thread_local! {
    /// The account of the connection that this thread is currently polling.
    static CURRENT_ACCOUNT: RefCell<Option<Account>> = const { RefCell::new(None) };
}

/// Runs `connection`, and attributes its resource usage (requests, bytes and time) to the client at
/// `remote`.
pub(crate) async fn charge<F: Future>(
    remote: Remote,
    costs: Arc<Costs>,
    connection: F,
) -> F::Output {
    let mut connection = pin!(connection);
    let address = match remote.address() {
        Some(address) => address.ip().to_canonical().to_string(),
        None => "local".to_owned(),
    };
    let mut account = Some(Account {
        client: Arc::new(Client::anonymous(&address, "")),
        remote,
        source: source_at(remote),
        probe: Arc::default(),
        spent: Cost::default(),
        costs,
    });
    poll_fn(|context| {
        let started = Instant::now();
        CURRENT_ACCOUNT.set(account.take());
        let polled = connection.as_mut().poll(context);
        account = CURRENT_ACCOUNT.take();
        let account = account
            .as_mut()
            .expect("the account stays in the thread-local during the poll");
        let spent = std::mem::take(&mut account.spent);
        let time = started.elapsed();
        account.costs.add(&account.client, Cost { time, ..spent });
        polled
    })
    .await
}

/// Returns the source of a new connection from `remote`.
pub(crate) fn source_at(remote: Remote) -> Source {
    let client = hash(remote.address().map(|it| it.ip().to_canonical()));
    let connection = NEXT_CONNECTION.fetch_add(1, Ordering::Relaxed);
    Source { client, connection }
}

/// Returns the source of the connection that this thread is currently polling. All of the member's
/// own requests share one source.
pub(crate) fn current_source() -> Source {
    CURRENT_ACCOUNT.with_borrow(|account| account.as_ref().map(|it| it.source).unwrap_or_default())
}

/// Returns the address of the connection that this thread is currently polling.
pub(crate) fn current_remote() -> Option<Remote> {
    CURRENT_ACCOUNT.with_borrow(|account| account.as_ref().map(|it| it.remote))
}

/// Returns the client of the connection that this thread is currently polling.
pub(crate) fn current_client() -> Option<Arc<Client>> {
    CURRENT_ACCOUNT.with_borrow(|account| account.as_ref().map(|it| Arc::clone(&it.client)))
}

pub(crate) fn current_probe() -> Arc<Probe> {
    let probe = CURRENT_ACCOUNT.with_borrow(|it| it.as_ref().map(|it| Arc::clone(&it.probe)));
    probe.unwrap_or_default()
}

fn hash(identity: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    identity.hash(&mut hasher);
    hasher.finish()
}

/// Counts a request of the current connection that admission control has delayed or rejected.
pub(crate) fn count_throttled(is_rejected: bool) {
    with_account(|account| account.costs.add_throttled(&account.client, is_rejected));
}

/// Counts a request for the connection that this thread is currently polling. A client without a
/// user name is identified by its address and by the first `User-Agent` header that it sends.
pub(crate) fn count_request(headers: &HeaderMap) {
    with_account(|account| {
        account.spent.requests += 1;
        let client = &account.client;
        if client.user.is_empty()
            && client.agent.is_empty()
            && let Some(agent) = headers.get(USER_AGENT)
        {
            let agent = String::from_utf8_lossy(agent.as_bytes());
            account.client = Arc::new(Client::anonymous(&client.address, &agent));
        }
    });
}

/// Counts bytes received on the current connection.
pub(crate) fn count_received(bytes: usize) {
    with_account(|account| account.spent.received_bytes += bytes as u64);
}

/// Counts bytes sent on the current connection.
pub(crate) fn count_sent(bytes: usize) {
    with_account(|account| account.spent.sent_bytes += bytes as u64);
}

/// Attributes the current connection's resource usage to `user`, until a request names a different
/// user.
pub(crate) fn set_user(user: &str) {
    with_account(|account| {
        if account.client.user != user {
            account.client = Arc::new(Client::user(user));
            account.source.client = hash(user);
        }
    });
}

/// Wraps `work`, which will run on another thread, so that its duration is charged to the client of
/// the current connection.
pub(crate) fn charge_to_current_client<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let account_of_caller = CURRENT_ACCOUNT.with_borrow(|account| {
        let Account { client, costs, .. } = account.as_ref()?;
        Some((Arc::clone(client), Arc::clone(costs)))
    });
    move || {
        let started = Instant::now();
        let output = work();
        if let Some((client, costs)) = account_of_caller {
            let cost = Cost {
                time: started.elapsed(),
                ..Cost::default()
            };
            costs.add(&client, cost);
        }
        output
    }
}

fn with_account(change: impl FnOnce(&mut Account)) {
    CURRENT_ACCOUNT.with_borrow_mut(|account| {
        if let Some(account) = account {
            change(account);
        }
    });
}
