//! Async runtime abstraction over tokio and madsim, a deterministic simulator with tokio's API.
//!
//! A normal build re-exports the types of tokio and hyper-util, and contains no madsim code. With
//! `--cfg madsim`, the `tokio` crate is replaced by madsim-tokio, and the `simulated` module adds
//! the features that madsim-tokio lacks.
//!
//! Code that needs sockets, task sets or a hyper timer imports them from here, so that the same
//! source works in both builds.

mod connection_limit;
#[cfg(not(madsim))]
mod keepalive;
#[cfg(not(madsim))]
mod listen;
#[cfg(madsim)]
pub mod simulated;
mod socket;

pub use self::connection_limit::{ConnectionLimit, ConnectionPermit};
#[cfg(not(madsim))]
pub use self::keepalive::enable_tcp_keepalive;
#[cfg(not(madsim))]
pub use self::listen::{ListenOptions, listen};
#[cfg(madsim)]
pub(crate) use self::simulated::dial_from;
#[cfg(madsim)]
pub use self::simulated::{Executor, JoinSet, TcpListener, TcpStream, Timer, dial, timeout_at};
pub(crate) use self::socket::BoxedStream;
#[cfg(not(madsim))]
pub use self::socket::SocketFile;
pub use self::socket::{
    Bound, Detached, Listener, Remote, Stream, attach, detach, limit_unsent_bytes,
};
#[cfg(not(madsim))]
pub use crate::compat::rt::*;
#[cfg(not(madsim))]
pub use hyper_util::rt::{TokioExecutor as Executor, TokioTimer as Timer};
#[cfg(not(madsim))]
pub(crate) use quorate_client::socket::dial_from;
#[cfg(not(madsim))]
pub use tokio::net::{TcpListener, TcpStream};
#[cfg(not(madsim))]
pub use tokio::task::JoinSet;
#[cfg(not(madsim))]
pub use tokio::time::timeout_at;

/// Connects to the first address of `host:port` that accepts. The caller sets the timeout.
#[cfg(not(madsim))]
pub async fn dial(address: &str) -> std::io::Result<TcpStream> {
    dial_from(None, address).await
}

/// Returns `value`, a batch size or a limit. Under madsim, the seed can lower it as far as `min`.
#[doc(hidden)]
#[inline]
pub fn tunable(name: &str, value: usize, min: usize) -> usize {
    match cfg!(madsim) {
        true => quorate_core::sizes::Size::new(name, value)
            .at_least(min)
            .get(),
        false => value,
    }
}
