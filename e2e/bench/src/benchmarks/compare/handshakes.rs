//! TLS handshake benchmark: a few tasks repeatedly connect, complete a full handshake and
//! disconnect.
//!
//! Both servers present a P-256 certificate.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use crate::error::Context as _;
use crate::stats::Latencies;
use crate::tls::handshake;

/// The number of concurrent connections.
const CONNECTIONS: usize = 4;

/// Performs handshakes for `duration`. Returns their latencies, including the TCP connect.
pub(super) async fn run(server: SocketAddr, duration: Duration) -> Result<Latencies, String> {
    let until = Instant::now() + duration;
    let tasks = [(); CONNECTIONS].map(|()| tokio::spawn(repeat(server, until)));
    let mut latencies = Vec::new();
    for task in tasks {
        let result = task.await.context("a client task failed")?;
        latencies.push(result.context(format_args!("TLS at {server}"))?);
    }
    Ok(latencies.into_iter().sum())
}

async fn repeat(server: SocketAddr, until: Instant) -> io::Result<Latencies> {
    let mut latencies = Latencies::new();
    while let started = Instant::now()
        && started < until
    {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        handshake(stream).await?;
        latencies.record(started.elapsed());
    }
    Ok(latencies)
}
