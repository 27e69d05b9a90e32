//! The dialer for all outgoing TCP connections, with Happy Eyeballs (RFC 8305).
//!
//! `TcpStream::connect` tries a name's addresses one after another, so an address that drops
//! packets uses up the caller's whole timeout. This dialer starts the next attempt after a short
//! delay, while the earlier attempts continue.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::time::sleep;

use super::lookup::lookup_host;

/// The head start of an attempt over the next one, as RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// All attempts start within this time, which is less than every default dial timeout.
const ALL_ATTEMPTS_DELAY: Duration = Duration::from_secs(1);

/// Connects to a Unix socket. A leading `@` selects the abstract namespace.
pub async fn dial_unix(path: &str) -> io::Result<UnixStream> {
    match path.strip_prefix('@') {
        Some(name) => UnixStream::connect(format!("\0{name}")).await,
        None => UnixStream::connect(path).await,
    }
}

/// Connects to the first address of `host:port` that accepts. The caller sets the timeout. If
/// `local` is set, it is the source address, and only its IP family is tried.
pub async fn dial_from(local: Option<IpAddr>, address: &str) -> io::Result<TcpStream> {
    // The resolver accepts an IPv6 zone such as `fe80::1%eth0` only without brackets.
    let address = match address.contains('%') {
        true => address.replace(['[', ']'], ""),
        false => address.to_owned(),
    };
    let mut remotes = lookup_host(&address).await?;
    remotes.retain(|remote| local.is_none_or(|local| local.is_ipv4() == remote.is_ipv4()));
    race(interleave_families(remotes), |remote| {
        connect(local, remote)
    })
    .await
}

async fn connect(local: Option<IpAddr>, remote: SocketAddr) -> io::Result<TcpStream> {
    let socket = match remote {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(local) = local {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    socket.connect(remote).await
}

/// Alternates between IPv6 and IPv4, because a whole family is often unreachable. Otherwise keeps
/// the resolver's order.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0_usize; 2];
    let mut ranked = Vec::new();
    for address in addresses {
        let count = &mut counts[usize::from(address.is_ipv4())];
        *count += 1;
        ranked.push((*count, address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Returns the first connection that succeeds, or the first error if all attempts fail.
async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let delay = ATTEMPT_DELAY.min(ALL_ATTEMPTS_DELAY / addresses.len().max(1) as u32);
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut first_error = None;
    loop {
        attempts.extend(untried.next().map(&connect));
        tokio::select! {
            biased;
            finished = attempts.next() => match finished {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => first_error = first_error.or(Some(error)),
                None => break,
            },
            () = sleep(delay), if !untried.as_slice().is_empty() => {}
        }
    }
    Err(first_error.unwrap_or_else(|| io::Error::other("no suitable address found")))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// Whether an attempt succeeds, and after how many milliseconds.
    type Outcome = (bool, u64);
    const ACCEPTS: Outcome = (true, 0);
    const REFUSES: Outcome = (false, 0);
    const DROPS: Outcome = (false, 127_000);

    /// Returns the index of the address that decided the race, and the virtual milliseconds taken.
    async fn run(outcomes: &[Outcome]) -> (Result<u16, String>, u128) {
        let addresses = (0..outcomes.len() as u16).map(|port| ([127, 0, 0, 1], port).into());
        let start = Instant::now();
        let raced = race(addresses.collect(), |address| async move {
            let index = address.port();
            let (succeeds, after_ms) = outcomes[usize::from(index)];
            sleep(Duration::from_millis(after_ms)).await;
            let error = || io::Error::other(index.to_string());
            succeeds.then_some(index).ok_or_else(error)
        });
        let result = raced.await.map_err(|error| error.to_string());
        (result, start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn dead_addresses_delay_a_connection_by_less_than_a_second() {
        assert_eq!(run(&[ACCEPTS, ACCEPTS]).await, (Ok(0), 0));
        assert_eq!(run(&[REFUSES, ACCEPTS]).await, (Ok(1), 0));
        assert_eq!(run(&[DROPS, REFUSES, ACCEPTS]).await, (Ok(2), 250));
        let many = [&[DROPS; 19][..], &[ACCEPTS]].concat();
        assert_eq!(run(&many).await, (Ok(19), 950));
    }

    #[tokio::test(start_paused = true)]
    async fn dial_fails_only_after_every_attempt_has_failed() {
        assert_eq!(run(&[(true, 900), REFUSES]).await, (Ok(0), 900));
        assert_eq!(run(&[REFUSES, REFUSES]).await, (Err("0".to_owned()), 0));
    }

    #[test]
    fn address_families_alternate() {
        let addresses = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"];
        let ordered = interleave_families(addresses.map(|it| it.parse().unwrap()).into());
        let ports: Vec<_> = ordered.iter().map(SocketAddr::port).collect();
        assert_eq!(ports, [1, 4, 2, 3]);
    }
}
