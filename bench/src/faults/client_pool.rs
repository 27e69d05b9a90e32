//! The client pool of a fleet: a few clients per member, each pinned to that member.
//!
//! Pinning means that some write succeeds whenever any member can commit one, so an unreachable
//! member never hides the availability of the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::faults::recorded::{ClientConfig, HistoryRecorder, client, connect};

/// Clients that start and stop as members join and leave.
pub(crate) struct ClientPool {
    pub(crate) recorder: Arc<HistoryRecorder>,
    /// Client URLs of the online voters, from which the write history may be read.
    pub(crate) online_urls: Arc<Mutex<Vec<String>>>,
    clients_per_member: usize,
    think_time: Duration,
    seed: u64,
    clients_created: usize,
    /// The flag that stops each member's clients, by the member's client URL.
    stop_flags: BTreeMap<String, Arc<AtomicBool>>,
    tasks: Vec<JoinHandle<()>>,
}

impl ClientPool {
    pub(crate) fn new(clients_per_member: usize, think_time: Duration, seed: u64) -> Self {
        Self {
            recorder: HistoryRecorder::new(),
            online_urls: Arc::default(),
            clients_per_member,
            think_time,
            seed,
            clients_created: 0,
            stop_flags: BTreeMap::new(),
            tasks: Vec::new(),
        }
    }

    /// Starts the clients of the member at `url`.
    pub(crate) fn attach(&mut self, url: &str) -> Result<(), String> {
        let is_done = Arc::new(AtomicBool::new(false));
        for _ in 0..self.clients_per_member {
            let config = ClientConfig {
                number: self.clients_created,
                seed: self.seed,
                think_time: self.think_time,
                is_done: Arc::clone(&is_done),
            };
            self.clients_created += 1;
            let members = vec![connect(url)?];
            let work = client(Arc::clone(&self.recorder), config, members);
            self.tasks.push(tokio::spawn(work));
        }
        let earlier = self.stop_flags.insert(url.to_string(), is_done);
        assert!(earlier.is_none(), "the member already has clients");
        Ok(())
    }

    /// Signals a member's clients to stop after their current request.
    pub(crate) fn detach(&mut self, url: &str) {
        if let Some(is_done) = self.stop_flags.remove(url) {
            is_done.store(true, Ordering::Relaxed);
        }
    }

    /// Stops all clients and waits for them to finish.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        for is_done in std::mem::take(&mut self.stop_flags).into_values() {
            is_done.store(true, Ordering::Relaxed);
        }
        for task in self.tasks.drain(..) {
            task.await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}
