//! The catalog of attacks, and the loop that runs an attack on many concurrent connections.
//!
//! An attack is a function that takes a new connection. The loop repeatedly opens a connection and
//! passes it to that function, until the attack's duration has passed. The function returns an
//! error when the server closes the connection. For most attacks, closing the connection is the
//! correct reaction.

mod calls;
mod http1;
mod http2;
mod tls;

use std::io;
use std::net::SocketAddr;
use std::ops::AddAssign;
use std::pin::Pin;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The delay before reconnecting after a connection was refused or closed.
const RECONNECT_DELAY: Duration = Duration::from_millis(5);

/// A function that runs an attack on one connection.
type AttackFn = fn(TcpStream) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

/// An attack on the server: its name, and the function to run on each of its connections.
#[derive(Clone, Copy)]
pub(super) struct Attack {
    pub(super) name: &'static str,
    /// The number of concurrent connections.
    connections: usize,
    per_connection: AttackFn,
}

/// Builds attacks from rows of `name, connections => function(arguments after the connection)`.
macro_rules! attacks {
    ($($name:literal, $connections:literal => $function:ident($($argument:expr),*);)+) => {
        &[$(Attack {
            name: $name,
            connections: $connections,
            per_connection: |stream| Box::pin($function(stream, $($argument),*)),
        }),+]
    };
}
use attacks;

/// The number of connections that an attack opened, and how many of them the server closed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectionCounts {
    /// The number of connections opened.
    pub(super) opened: u64,
    /// The number of connections that the server closed.
    pub(super) closed: u64,
}

impl AddAssign for ConnectionCounts {
    fn add_assign(&mut self, other: Self) {
        self.opened += other.opened;
        self.closed += other.closed;
    }
}

/// Returns all attacks.
pub(super) fn all() -> Vec<Attack> {
    [http1::ATTACKS, http2::ATTACKS, calls::ATTACKS, tls::ATTACKS].concat()
}

impl Attack {
    /// Whether the attack targets the server's TLS port.
    pub(super) fn uses_tls(self) -> bool {
        tls::ATTACKS.iter().any(|attack| attack.name == self.name)
    }

    /// Runs the attack against `server` for `time`.
    pub(super) async fn run(self, server: SocketAddr, time: Duration) -> ConnectionCounts {
        let end = Instant::now() + time;
        let mut tasks = JoinSet::new();
        for _ in 0..self.connections {
            tasks.spawn(self.repeat(server, end));
        }
        let mut sum = ConnectionCounts::default();
        while let Some(result) = tasks.join_next().await {
            sum += result.unwrap_or_default();
        }
        sum
    }

    async fn repeat(self, server: SocketAddr, end: Instant) -> ConnectionCounts {
        let mut counts = ConnectionCounts::default();
        while Instant::now() < end {
            let Ok(connected) = timeout_at(end, TcpStream::connect(server)).await else {
                break;
            };
            if let Ok(stream) = connected {
                counts.opened += 1;
                match timeout_at(end, (self.per_connection)(stream)).await {
                    Ok(Ok(())) => continue,
                    Ok(Err(_)) => counts.closed += 1,
                    Err(_) => break,
                }
            }
            sleep_until(end.min(Instant::now() + RECONNECT_DELAY)).await;
        }
        counts
    }
}
