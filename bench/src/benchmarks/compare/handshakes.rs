//! TLS handshake benchmark: a few tasks repeatedly connect, complete a full handshake and
//! disconnect.
//!
//! Both servers present the same P-256 certificate.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::net::TcpStream;

use crate::tls::handshake;

/// The number of concurrent connections.
const CONNECTIONS: usize = 4;

/// Performs handshakes for `duration`. Returns their latencies in microseconds, including the TCP
/// connect.
pub(super) async fn run(server: SocketAddr, duration: Duration) -> Result<Histogram<u64>, String> {
    let until = Instant::now() + duration;
    let tasks = [(); CONNECTIONS].map(|()| tokio::spawn(repeat(server, until)));
    let mut latency =
        Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
    for task in tasks {
        let histogram = task.await.map_err(|error| error.to_string())?;
        let histogram = histogram.map_err(|error| format!("TLS at {server}: {error}"))?;
        latency
            .add(histogram)
            .expect("the histograms have equal bounds");
    }
    Ok(latency)
}

async fn repeat(server: SocketAddr, until: Instant) -> io::Result<Histogram<u64>> {
    let mut latency =
        Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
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
