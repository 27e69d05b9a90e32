//! Who pays: what a connection does is added to what its client has cost.
//!
//! While a thread runs a connection, that connection's [`Account`] is where all that is done for it finds it: also long
//! work that goes on beside that thread. [`metrics`](crate::metrics) tells who costs the most.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use http::HeaderMap;
use http::header::USER_AGENT;
use quorate_net::rt::Remote;

use crate::metrics::{Client, Cost, Costs};

/// One connection's client, and what it costs this time.
struct Account {
    client: Arc<Client>,
    spent: Cost,
    /// Where it is paid.
    costs: Arc<Costs>,
}

thread_local! {
    /// That of the connection which this thread runs now.
    static CURRENT_ACCOUNT: RefCell<Option<Account>> = const { RefCell::new(None) };
}

/// Runs a connection at the cost of who is at its other end.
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
        spent: Cost::default(),
        costs,
    });
    poll_fn(|context| {
        let started = Instant::now();
        CURRENT_ACCOUNT.set(account.take());
        let polled = connection.as_mut().poll(context);
        account = CURRENT_ACCOUNT.take();
        let account = account.as_mut().expect("nobody else takes it");
        let spent = std::mem::take(&mut account.spent);
        let time = started.elapsed();
        account.costs.add(&account.client, Cost { time, ..spent });
        polled
    })
    .await
}

/// A request has come on the connection that runs.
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

/// Bytes have come from the client of the connection that runs.
pub(crate) fn count_received(bytes: usize) {
    with_account(|account| account.spent.received_bytes += bytes as u64);
}

/// Bytes go there.
pub(crate) fn count_sent(bytes: usize) {
    with_account(|account| account.spent.sent_bytes += bytes as u64);
}

/// The connection that runs is this user's, until it is another one's.
pub(crate) fn set_user(user: &str) {
    with_account(|account| {
        if account.client.user != user {
            account.client = Arc::new(Client::user(user));
        }
    });
}

/// Work for another thread, at the cost of the client of the connection that runs now.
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
