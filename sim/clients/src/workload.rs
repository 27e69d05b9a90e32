//! Translates the `[[load]]` sections of a scenario file, each of which describes a group of
//! identical clients, into the set of clients to run.
//!
//! A section's `target` setting, which selects the member to send requests to, is ignored, because
//! the client library chooses the member.

use std::time::Duration;

use quorate_sim::case::load::{Group, SessionWork, WatchStart, Work};

/// The clients of one run and their parameters.
#[derive(Clone, Debug)]
pub struct ClientWorkload {
    /// The request mix of each key-value client.
    pub callers: Vec<RequestMix>,
    /// The number of clients that grant, renew and revoke leases.
    pub tenants: u64,
    /// The settings of each client that competes for the shared lock.
    pub holders: Vec<SessionWork>,
    /// One element per watch client, which selects the revision that the client's watch starts at.
    /// `None` means that the start revision is chosen at random.
    pub watchers: Vec<Option<WatchStart>>,
    /// The number of distinct keys that the key-value clients use.
    pub keys: u64,
    /// Upper bound on the padding added to each value, in bytes.
    pub value_bytes_max: u64,
    /// The maximum lease TTL, in seconds.
    pub lease_ttl_max: u64,
}

/// The percentage of each request type in a key-value client's calls. The remainder are
/// compactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestMix {
    /// Percentage of puts.
    pub put: u64,
    /// Percentage of deletes.
    pub delete: u64,
    /// Percentage of transactions that write.
    pub txn: u64,
    /// Percentage of range reads and read-only transactions.
    pub range: u64,
    /// Think time: the approximate mean delay between two requests.
    pub think: Duration,
}

impl RequestMix {
    /// Returns the default mix, which includes every request type.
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
    /// Builds the workload from the client groups that a scenario lists. Fails if a group has a
    /// kind of workload that only the core simulator (`quorate-sim`) implements.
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
