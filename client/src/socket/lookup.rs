//! Host name lookups that no shutdown waits for.
//!
//! The system's resolver blocks its thread and cannot be canceled. A Tokio runtime waits for its
//! blocking pool when it stops, so each lookup runs on a detached thread instead.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, thread};

use tokio::sync::SetOnce;

/// Returns the addresses of `host:port`.
pub async fn lookup_host(address: &str) -> io::Result<Vec<SocketAddr>> {
    static LOOKUPS: Lookups<String, Vec<SocketAddr>> = Lookups::empty();
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let resolve = |address: &String| Ok(address.to_socket_addrs()?.collect());
    LOOKUPS.run(address.to_owned(), resolve).await
}

/// The lookups in progress. Callers share the lookup of one name, so a silent name server costs one
/// thread per name. A lookup that outlasts its caller's timeout also serves that caller's retry.
#[derive(Debug)]
pub struct Lookups<K, T>(Mutex<BTreeMap<K, SharedResult<T>>>);

type SharedResult<T> = Arc<SetOnce<io::Result<T>>>;

impl<K: Clone + Ord + Send, T: Clone + Send + Sync> Lookups<K, T> {
    /// Creates a table without lookups.
    pub const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Waits for the lookup of `name`. Calls `resolve` on a new thread unless one is in progress.
    pub async fn run(&'static self, name: K, resolve: fn(&K) -> io::Result<T>) -> io::Result<T> {
        match self.join_or_start(name, resolve)?.wait().await {
            Ok(found) => Ok(found.clone()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    fn join_or_start(
        &'static self,
        name: K,
        resolve: fn(&K) -> io::Result<T>,
    ) -> io::Result<SharedResult<T>> {
        let mut pending = self.lock();
        if let Some(result) = pending.get(&name) {
            return Ok(Arc::clone(result));
        }
        let result = pending.entry(name.clone());
        thread::Builder::new().name("dns".into()).spawn(move || {
            let found = resolve(&name);
            let result = self.lock().remove(&name);
            if let Some(result) = result {
                // Only this thread sets the result.
                let _ = result.set(found);
            }
        })?;
        Ok(Arc::clone(result.or_default()))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, SharedResult<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Barrier;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn an_abandoned_lookup_outlives_its_runtime_and_serves_a_retry() {
        static LOOKUPS: Lookups<&str, u32> = Lookups::empty();
        static NAME_SERVER: Barrier = Barrier::new(2);
        let runtime = || tokio::runtime::Builder::new_current_thread().build();
        runtime().unwrap().block_on(async {
            let first = LOOKUPS.run("name", |_| {
                NAME_SERVER.wait();
                Ok(1)
            });
            assert!(first.now_or_never().is_none());
        });
        runtime().unwrap().block_on(async {
            let mut retry = pin!(LOOKUPS.run("name", |_| Ok(2)));
            assert!(retry.as_mut().now_or_never().is_none());
            NAME_SERVER.wait();
            assert_eq!(retry.await.unwrap(), 1);
            let later = LOOKUPS.run("name", |_| Ok(3)).await;
            assert_eq!(later.unwrap(), 3, "a finished lookup is not cached");
        });
    }
}
