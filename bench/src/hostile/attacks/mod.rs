//! What hostile clients do, each for some seconds, on many connections at once.
//!
//! An attack is one function that is called for each new connection, again and again until the time is over. It ends
//! with an error when the server closes the connection, which is what a server should do to most of them.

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

/// Before the next connection after one that was refused or closed.
const RECONNECT_DELAY: Duration = Duration::from_millis(5);

/// What an attack does with one connection.
type AttackFn = fn(TcpStream) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

/// One kind of attack.
#[derive(Clone, Copy)]
pub(super) struct Attack {
    pub(super) name: &'static str,
    /// Connections at a time.
    connections: usize,
    per_connection: AttackFn,
}

/// What came of an attack.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectionCounts {
    /// Connections that were made.
    pub(super) opened: u64,
    /// Those that the server closed.
    pub(super) closed: u64,
}

impl AddAssign for ConnectionCounts {
    fn add_assign(&mut self, other: Self) {
        self.opened += other.opened;
        self.closed += other.closed;
    }
}

/// All of them.
pub(super) fn all() -> Vec<Attack> {
    [http1::ATTACKS, http2::ATTACKS, calls::ATTACKS, tls::ATTACKS].concat()
}

impl Attack {
    /// Whether it is meant for the port where clients come by TLS.
    pub(super) fn uses_tls(self) -> bool {
        tls::ATTACKS.iter().any(|attack| attack.name == self.name)
    }

    /// Attacks a server for some time.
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
