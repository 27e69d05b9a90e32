//! Async runtime abstraction over tokio and madsim, a deterministic simulator with tokio's API.
//!
//! The modules `real` and `simulated` have the same interface, and a build contains only one of
//! them. With `--cfg madsim`, the `tokio` crate is replaced by madsim-tokio, and `simulated` adds
//! the features that madsim-tokio lacks.
//!
//! Code that needs sockets, task sets or a hyper timer imports them from here, so that the same
//! source works in both builds.

mod connection_limit;
mod keepalive;
mod listen;
#[cfg(not(madsim))]
mod movable;
#[cfg(not(madsim))]
pub(crate) mod real;
#[cfg(madsim)]
pub mod simulated;
mod socket;

pub use self::connection_limit::{ConnectionLimit, ConnectionPermit};
pub use self::keepalive::enable_tcp_keepalive;
pub use self::listen::{ListenOptions, listen};
#[cfg(not(madsim))]
pub(crate) use self::real as runtime;
#[cfg(not(madsim))]
pub use self::real::SocketFile;
pub use self::runtime::bind_tcp;
pub use self::runtime::shutdown_write;
pub use self::runtime::{
    Bound, Detached, Executor, JoinSet, TcpListener, TcpStream, Timer, attach, detach, dial_from,
    limit_unsent_bytes, timeout_at,
};
pub(crate) use self::runtime::{MovableStream, dial_unix, dial_unix_name};
#[cfg(madsim)]
pub(crate) use self::simulated as runtime;
pub(crate) use self::socket::BoxedStream;
pub use self::socket::{Listener, Remote, Stream};

/// Connects to the first address of `host:port` that accepts. The caller sets the timeout.
pub async fn dial(address: &str) -> std::io::Result<TcpStream> {
    dial_from(None, address).await
}

/// Returns `value`, a batch size or a limit. Under madsim, the seed can lower it as far as `min`.
#[inline]
pub fn tunable(name: &str, value: usize, min: usize) -> usize {
    match cfg!(madsim) {
        true => quorate_core::primitives::sizes::Size::new(name, value)
            .at_least(min)
            .get(),
        false => value,
    }
}
