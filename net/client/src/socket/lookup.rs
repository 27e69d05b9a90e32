//! Host name lookups that no shutdown waits for.
//!
//! The system's resolver blocks its thread and cannot be canceled. A Tokio runtime waits for its
//! blocking pool when it stops, so each lookup runs on a detached thread instead.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::SetOnce;

/// The time after which a lookup may hang, and a caller starts another. It doubles up to the maximum.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns the addresses of `host:port`.
pub async fn lookup_host(address: &str) -> io::Result<Vec<SocketAddr>> {
    static LOOKUPS: Lookups<String, Vec<SocketAddr>> = Lookups::empty();
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let resolve = |address: &String| Ok(address.to_socket_addrs()?.collect());
    LOOKUPS.run(address.to_owned(), resolve).await
}

/// The lookups in progress. Callers share the lookups of one name, and all get the first result. A
/// silent name server thus costs few threads, and a lookup that outlasts its caller's timeout also
/// serves that caller's retry.
#[derive(Debug)]
pub struct Lookups<K, T>(Mutex<BTreeMap<K, Pending<T>>>);

#[derive(Debug)]
struct Pending<T> {
    result: SharedResult<T>,
    retry_at: Instant,
    retry_delay: Duration,
}

type SharedResult<T> = Arc<SetOnce<io::Result<T>>>;

impl<K: Clone + Ord + Send, T: Clone + Send + Sync> Lookups<K, T> {
    /// Creates a table without lookups.
    pub const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Waits for the lookup of `name`. Calls `resolve` on a new thread unless a recent one is in
    /// progress.
    pub async fn run(&'static self, name: K, resolve: fn(&K) -> io::Result<T>) -> io::Result<T> {
        match self
            .join_or_start(name, resolve, Instant::now())?
            .wait()
            .await
        {
            Ok(found) => Ok(found.clone()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    fn join_or_start(
        &'static self,
        name: K,
        resolve: fn(&K) -> io::Result<T>,
        now: Instant,
    ) -> io::Result<SharedResult<T>> {
        let mut lookups = self.lock();
        let (result, retry_delay) = match lookups.get(&name) {
            Some(pending) if now < pending.retry_at => return Ok(Arc::clone(&pending.result)),
            Some(pending) => {
                let delay = RETRY_DELAY_MAX.min(2 * pending.retry_delay);
                (Arc::clone(&pending.result), delay)
            }
            None => (SharedResult::default(), RETRY_DELAY_MIN),
        };
        let (key, shared) = (name.clone(), Arc::clone(&result));
        thread::Builder::new().name("dns".into()).spawn(move || {
            let found = resolve(&name);
            let mut lookups = self.lock();
            // If another thread was first, the entry for this name may belong to a later lookup.
            if shared.set(found).is_ok() {
                lookups.remove(&name);
            }
        })?;
        let pending = Pending {
            result: Arc::clone(&result),
            retry_at: now + retry_delay,
            retry_delay,
        };
        lookups.insert(key, pending);
        Ok(result)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, Pending<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn an_abandoned_lookup_outlives_its_runtime_and_serves_a_retry() {
        static LOOKUPS: Lookups<&str, u32> = Lookups::empty();
        static NAME_SERVER: Barrier = Barrier::new(2);
        let started = Instant::now();
        let runtime = || tokio::runtime::Builder::new_current_thread().build();
        runtime().unwrap().block_on(async {
            let first = LOOKUPS.run("name", |_| {
                NAME_SERVER.wait();
                Ok(1)
            });
            assert!(first.now_or_never().is_none());
        });
        runtime().unwrap().block_on(async {
            let retry = LOOKUPS.join_or_start("name", |_| Ok(2), started).unwrap();
            assert!(retry.get().is_none());
            NAME_SERVER.wait();
            assert!(matches!(retry.wait().await, Ok(1)));
            let later = LOOKUPS.run("name", |_| Ok(3)).await;
            assert_eq!(later.unwrap(), 3, "a finished lookup is not cached");
        });
    }

    #[tokio::test]
    async fn a_lookup_that_hangs_does_not_block_later_ones() {
        static LOOKUPS: Lookups<&str, u32> = Lookups::empty();
        let hang = |_: &&str| loop {
            thread::park();
        };
        let started = Instant::now();
        let first = LOOKUPS.join_or_start("name", hang, started).unwrap();
        let retry = LOOKUPS.join_or_start("name", |_| Ok(2), started + RETRY_DELAY_MIN);
        assert!(matches!(retry.unwrap().wait().await, Ok(2)));
        assert!(matches!(first.wait().await, Ok(2)));
    }
}
