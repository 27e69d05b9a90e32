//! Clients that come by TLS and go again: full handshakes, one after the other on a few connections.
//!
//! Both servers show the same certificate, whose key is on the curve P-256.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::net::TcpStream;

use crate::tls::handshake;

/// Connections at a time.
const CONNECTIONS: usize = 4;

/// Shakes hands for `duration`; the answer holds microseconds, from the connection's first packet on.
pub(super) async fn run(server: SocketAddr, duration: Duration) -> Result<Histogram<u64>, String> {
    let until = Instant::now() + duration;
    let tasks = [(); CONNECTIONS].map(|()| tokio::spawn(repeat(server, until)));
    let mut latency = Histogram::new_with_bounds(1, 60_000_000, 3).expect("legal bounds");
    for task in tasks {
        let histogram = task.await.map_err(|error| error.to_string())?;
        let histogram = histogram.map_err(|error| format!("TLS at {server}: {error}"))?;
        latency.add(histogram).expect("equal bounds");
    }
    Ok(latency)
}

async fn repeat(server: SocketAddr, until: Instant) -> io::Result<Histogram<u64>> {
    let mut latency = Histogram::new_with_bounds(1, 60_000_000, 3).expect("legal bounds");
    loop {
        let started = Instant::now();
        if started >= until {
            return Ok(latency);
        }
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        handshake(stream).await?;
        latency.saturating_record(started.elapsed().as_micros() as u64);
    }
}
