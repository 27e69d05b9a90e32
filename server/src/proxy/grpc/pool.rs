//! Spreads long-lived calls, such as watch streams and waiting locks, over connections to a member.
//!
//! A member limits the streams per connection. If long-lived calls used them all, no other call
//! could start, not even the `Unlock` that those calls wait for.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_net::client::{Client, ClientError, Endpoint};

/// The maximum number of long-lived calls on a connection. It is far below a member's default
/// limit, and the flow control windows of this many streams fit into the connection's window.
const STREAMS_MAX: usize = 1000;

/// The connections for long-lived calls. The first is the main connection, which also carries all
/// short calls. Each call holds a reference, so the reference count is a connection's load.
#[derive(Debug, Default)]
pub(super) struct ConnectionPool(Mutex<Vec<Arc<PooledConnection>>>);

/// One connection to the current member.
#[derive(Debug)]
pub(super) enum PooledConnection {
    Main,
    /// A further connection, held by a client with a single endpoint.
    Extra(Mutex<Option<Arc<Client>>>),
}

impl ConnectionPool {
    /// Reserves a stream on the first connection that has capacity, until the result is dropped.
    pub(super) fn reserve(&self) -> Arc<PooledConnection> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(free) = all.iter().find(|it| Arc::strong_count(it) <= STREAMS_MAX) {
            return Arc::clone(free);
        }
        let added = Arc::new(match all.is_empty() {
            true => PooledConnection::Main,
            false => PooledConnection::Extra(Mutex::default()),
        });
        all.push(Arc::clone(&added));
        added
    }
}

impl PooledConnection {
    /// Returns the client that connects to `member` with the settings of `main`, or `None` if this
    /// is the main connection.
    pub(super) fn extra_client(
        &self,
        main: &Client,
        member: &Endpoint,
    ) -> Result<Option<Arc<Client>>, ClientError> {
        let Self::Extra(client) = self else {
            return Ok(None);
        };
        let mut client = client.lock().unwrap_or_else(PoisonError::into_inner);
        if client
            .as_ref()
            .is_none_or(|it| it.endpoints()[0] != *member)
        {
            *client = Some(Arc::new(main.with_endpoint(member.clone())?));
        }
        Ok(client.clone())
    }
}
