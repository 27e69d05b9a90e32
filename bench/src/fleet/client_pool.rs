//! The clients of a fleet: a few for each member, which ask that member only.
//!
//! So a write is acknowledged whenever any member can have one written, and what a client cannot reach never hides what
//! another one can.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::recorded::{ClientConfig, HistoryRecorder, client, connect};

/// Clients that come and go with the members.
pub(crate) struct ClientPool {
    pub(crate) recorder: Arc<HistoryRecorder>,
    /// Members whose word on the past is taken: those that serve and are not away.
    pub(crate) online_urls: Arc<Mutex<Vec<String>>>,
    clients_per_member: usize,
    think_time: Duration,
    seed: u64,
    clients_created: usize,
    /// What ends the clients of a member, by its URL.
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

    /// Clients begin to ask a member.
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
        assert!(earlier.is_none(), "a member has its clients once");
        Ok(())
    }

    /// The clients of a member end after what they have asked.
    pub(crate) fn detach(&mut self, url: &str) {
        if let Some(is_done) = self.stop_flags.remove(url) {
            is_done.store(true, Ordering::Relaxed);
        }
    }

    /// Ends all clients and waits for them.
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
