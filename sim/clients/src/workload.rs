//! The clients of a run, as a scenario's load asks for them.
//!
//! The client library chooses the member that is asked, so a load's `target` says nothing here.

use std::time::Duration;

pub use crate::compat::workload::*;
use quorate_sim::load::{Group, SessionWork, WatchStart, Work};

/// The clients of a run.
#[derive(Clone, Debug)]
pub struct ClientWorkload {
    /// Clients that read and write, with what they do.
    pub callers: Vec<RequestMix>,
    /// Clients that hold leases.
    pub tenants: u64,
    /// Clients that hold a lock in turn.
    pub holders: Vec<SessionWork>,
    /// Clients that watch, with where they begin; nothing draws that.
    pub watchers: Vec<Option<WatchStart>>,
    /// Keys.
    pub keys: u64,
    /// The longest value.
    pub value_bytes_max: u64,
    /// Lease TTLs are at most this many seconds.
    pub lease_ttl_max: u64,
}

/// What a client does: shares of each kind of call, in a hundred; compactions take the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestMix {
    /// Puts.
    pub put: u64,
    /// Deletions.
    pub delete: u64,
    /// Transactions: compare and swap.
    pub txn: u64,
    /// Reads.
    pub range: u64,
    /// The mean pause between two calls.
    pub think: Duration,
}

impl RequestMix {
    /// Some of everything.
    pub fn balanced(think: Duration) -> Self {
        Self {
            put: 35,
            delete: 7,
            txn: 20,
            range: 36,
            think,
        }
    }
}

impl ClientWorkload {
    /// The clients of these groups, or what of them does not exist here.
    pub fn from_groups(groups: &[Group]) -> Result<Self, String> {
        let mut workload = Self {
            callers: Vec::new(),
            tenants: 0,
            holders: Vec::new(),
            watchers: Vec::new(),
            keys: 1,
            value_bytes_max: 1,
            lease_ttl_max: 1,
        };
        for group in groups {
            workload.add(group)?;
        }
        Ok(workload)
    }

    fn add(&mut self, group: &Group) -> Result<(), String> {
        let think = Duration::from_nanos(group.think_ns);
        let clients = 0..group.clients;
        let empty = RequestMix {
            put: 0,
            delete: 0,
            txn: 0,
            range: 0,
            think,
        };
        let mix = match &group.work {
            Work::Mixed { .. } => RequestMix::balanced(think),
            Work::Put => RequestMix { put: 100, ..empty },
            Work::Delete => RequestMix {
                delete: 100,
                ..empty
            },
            Work::Txn | Work::Swap => RequestMix { txn: 100, ..empty },
            Work::Get { .. } | Work::Range { .. } => RequestMix {
                range: 100,
                ..empty
            },
            Work::Register => RequestMix {
                put: 30,
                range: 35,
                txn: 25,
                delete: 10,
                ..empty
            },
            Work::Compaction { .. } => empty,
            Work::Lease(session) => {
                self.tenants += group.clients;
                self.lease_ttl_max = self.lease_ttl_max.max(session.ttl_max);
                return Ok(());
            }
            Work::Lock(session) | Work::Election(session) => {
                self.holders.extend(clients.map(|_| *session));
                return Ok(());
            }
            Work::Watch(watch) => {
                self.watchers.extend(clients.map(|_| watch.start));
                return Ok(());
            }
            other => {
                return Err(format!(
                    "the {} workload requires the core simulator",
                    other.name()
                ));
            }
        };
        self.keys = self.keys.max(group.keys);
        self.value_bytes_max = self.value_bytes_max.max(group.value_bytes_max);
        self.callers.extend(clients.map(|_| mix));
        Ok(())
    }
}
