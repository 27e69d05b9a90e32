//! Workload definitions. A workload consists of groups of clients. Each group has one kind of
//! operation, a key set, a think time and target members.
//!
//! A workload is plain data. It is generated from a seed or read from a scenario, and the `world`
//! module executes it.
//!
//! Most groups use the same keys (`key-a`, `key-b`, ...). A scenario can therefore make their
//! operations interact, for example puts with watches, or deletes with transactions. The exceptions
//! are the lock, election and `Register` workloads, which have their own keys.

use crate::runtime::random::{Purpose, Stream};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// The probability, in parts per million, that a random run includes [`Work::Bulk`] (requests that
/// cover many keys at once). The probability is low because such runs are slow.
const BULK_PPM: u32 = 15_000;

/// The workload of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// The client groups. Clients are numbered in this order.
    pub groups: Vec<Group>,
    /// The size in bytes above which a watch response is split into fragments, for watchers that
    /// enable fragmentation. In a real server, this size is `--max-request-bytes` plus 512 KiB.
    pub watch_response_bytes_max: usize,
}

/// A group of clients with identical behavior.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The kind of operation that the clients perform.
    pub work: Work,
    /// The number of clients.
    pub clients: u64,
    /// The number of keys that the clients use, at most [`KEYS_MAX`].
    pub keys: u64,
    /// The maximum size of a written value, in bytes.
    pub value_bytes_max: u64,
    /// The mean time that a client waits between operations, in nanoseconds. For a watcher, this is
    /// the maximum time between two reads from its watch stream.
    pub think_ns: u64,
    /// The members to which the clients send requests.
    pub target: Target,
}

/// The maximum number of distinct keys that one group of clients uses.
pub const KEYS_MAX: u64 = 20;

/// The [`Work::Bulk`] workload needs many keys, so it uses each of its clients' ordinary keys as a
/// prefix. This is the number of keys that it derives from each prefix.
pub const BULK_KEYS: u64 = 600;

/// The policy by which a client chooses a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A random member for each request.
    Any,
    /// Each client always uses the same member. Clients are assigned to members in round-robin
    /// order.
    Each,
    /// The current leader, if there is one.
    Leader,
    /// Any member that is not the leader.
    Follower,
}

/// The kind of operation that a client performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// A mix of reads, writes, lease operations and compactions.
    Mixed {
        /// The fraction of operations that are compactions, in parts per million.
        compaction_ppm: u32,
        /// The fraction of operations that involve leases, in parts per million.
        lease_ppm: u32,
        /// The maximum lease TTL, in seconds.
        lease_ttl_max: u64,
    },
    /// Put requests.
    Put,
    /// Single-key reads.
    Get {
        /// Whether the reads are serializable (served from local state) instead of linearizable.
        is_local: bool,
    },
    /// Range reads, at current and past revisions.
    Range {
        /// Whether the reads are serializable (served from local state) instead of linearizable.
        is_local: bool,
    },
    /// Deletes of single keys and of ranges.
    Delete,
    /// Write transactions with arbitrary operations.
    Txn,
    /// Read-only transactions: comparisons with range reads, comparisons alone, or empty
    /// transactions.
    ReadTxn,
    /// Compare-and-swap chains: the client reads a key, then updates it on the condition that it is
    /// unchanged.
    Swap,
    /// Puts, gets, compare-and-swaps and deletes on keys that no other workload uses. These
    /// operations get an additional linearizability check, which sees only the clients' requests
    /// and responses, and not the Raft log.
    Register,
    /// Operations on leases that have keys attached. A client keeps renewing each lease until it
    /// either revokes the lease or deliberately lets it expire.
    Lease(SessionWork),
    /// A distributed lock, using the protocol of etcd's client library.
    Lock(SessionWork),
    /// A leader election, using the protocol of etcd's client library.
    Election(SessionWork),
    /// Watch streams.
    Watch(WatchWork),
    /// Compaction requests.
    Compaction {
        /// The client compacts to a revision that is at most this far behind the current revision.
        behind_max: u64,
    },
    /// Requests that make a member write a checkpoint of its store to disk immediately.
    Checkpoint,
    /// Snapshot backups, which the client downloads slowly.
    Backup,
    /// Requests that change users and roles, and that enable and disable authentication. The
    /// clients also send ordinary requests, sometimes as a user without the required permission. If
    /// a run includes this workload, the clients of all other workloads act as the root user.
    Auth,
    /// All operations of [`Work::Auth`], plus logins and queries about users and roles. Some of the
    /// login attempts are for users that have no password.
    Login,
    /// Range reads with revision filters and any sort order, both linearizable and serializable.
    Selection,
    /// Transactions, reads and deletes that cover many keys at once, such as a transaction with up
    /// to 100 keys. To provide enough keys, each of the workload's ordinary keys serves as the
    /// prefix of [`BULK_KEYS`] longer keys.
    Bulk,
}

/// Settings for the clients that hold a lease: the lease, lock and election workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionWork {
    /// The maximum TTL that a client requests, in seconds.
    pub ttl_max: u64,
    /// The approximate time for which a client holds a lock or remains the winner of an election,
    /// in nanoseconds.
    pub hold_ns: u64,
    /// The probability that a client abandons its lease instead of revoking it, in parts per
    /// million. The cluster must then expire the lease.
    pub silent_ppm: u32,
}

/// Settings for watch clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchWork {
    /// The start revision. With `None`, each watcher picks one at random.
    pub start: Option<WatchStart>,
    /// The maximum number of watches per stream.
    pub watches_max: u64,
    /// The probability, in parts per million, that a watcher takes an extra action after it reads
    /// from its stream. The action is either to request a progress notification or to reconnect to
    /// another member.
    pub restless_ppm: u32,
}

/// The start revision of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchStart {
    /// The current revision, so that the watch receives only new events.
    Now,
    /// The first revision.
    Beginning,
    /// A past revision.
    Past {
        /// The maximum number of revisions behind the current revision.
        behind_max: u64,
    },
    /// A future revision.
    Future {
        /// The minimum number of revisions ahead of the current revision.
        ahead_min: u64,
        /// The maximum number of revisions ahead of the current revision.
        ahead_max: u64,
    },
    /// A revision below the compact revision, if the store has been compacted.
    Compacted,
}

impl Load {
    /// Generates a random workload from `seed`.
    pub fn sample(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, Purpose::Load, 0);
        let mut groups = vec![Group::sample_mixed(stream)];
        let keys = groups[0].keys;
        if stream.chance(800_000) {
            groups.push(Group::sample_watch(stream, keys));
        }
        if stream.chance(400_000) {
            groups.push(Group::sample(stream, Work::Register, 3));
        }
        for work in [Work::Lease, Work::Lock, Work::Election] {
            if stream.chance(150_000) {
                let work = work(SessionWork::sample(stream));
                groups.push(Group::sample(stream, work, 3));
            }
        }
        // Some runs add one or two groups that each perform only one kind of operation.
        let single_kinds = [
            Work::Put,
            Work::Get { is_local: false },
            Work::Get { is_local: true },
            Work::Range { is_local: false },
            Work::Range { is_local: true },
            Work::Delete,
            Work::Txn,
            Work::Swap,
            Work::Compaction { behind_max: 10 },
            Work::Checkpoint,
            Work::Backup,
        ];
        for ppm in [400_000, 100_000] {
            if !stream.chance(ppm) {
                continue;
            }
            let work = stream.pick(&single_kinds).clone();
            let group = Group::sample(stream, work, 3);
            groups.push(Group { keys, ..group });
        }
        if Stream::new(seed, Purpose::Load, 1).chance(120_000) {
            let clients = 2 + seed % 3;
            let has_logins = Stream::new(seed, Purpose::Load, 3).chance(500_000);
            groups.push(Group {
                clients,
                keys: keys.max(3),
                ..Group::of(if has_logins { Work::Login } else { Work::Auth })
            });
        }
        let other = &mut Stream::new(seed, Purpose::Load, 2);
        if other.chance(250_000) {
            let group = Group::sample(other, Work::ReadTxn, 3);
            groups.push(Group { keys, ..group });
        }
        let other = &mut Stream::new(seed, Purpose::Load, 4);
        if other.chance(200_000) {
            let group = Group::sample(other, Work::Selection, 3);
            groups.push(Group { keys, ..group });
        }
        if other.chance(BULK_PPM) {
            groups.push(Group::of(Work::Bulk));
        }
        Self {
            groups,
            watch_response_bytes_max: *stream.pick(&[300, 2_000, 2 << 20]),
        }
    }

    /// Returns whether any group of clients uses authentication.
    pub fn has_auth(&self) -> bool {
        self.groups.iter().any(|group| group.work.has_users())
    }

    /// Scales the waits between operations (`think_ns`) so that all clients together, except
    /// watchers, perform about `per_second` operations per second.
    pub fn set_rate(&mut self, per_second: u64) {
        // The current rate, in operations per 1,000 seconds.
        let current_rate = self.operations_in(1000 * SECOND);
        for group in self.groups.iter_mut().filter(|it| it.sends_requests()) {
            group.think_ns = group.think_ns * current_rate / (1000 * per_second.max(1));
        }
    }

    /// Returns about how many operations the clients start in `duration_ns`.
    pub(crate) fn operations_in(&self, duration_ns: u64) -> u64 {
        let senders = self.groups.iter().filter(|it| it.sends_requests());
        let operations = senders.map(|it| it.clients * duration_ns / it.think_ns.max(1));
        operations.sum()
    }

    /// Multiplies the waits between operations by `factor`. Watchers keep their pace.
    pub(crate) fn slow_down(&mut self, factor: u64) {
        for group in self.groups.iter_mut().filter(|it| it.sends_requests()) {
            group.think_ns *= factor;
        }
    }

    /// Creates a workload from the client groups in `groups`. Watch responses are fragmented at the
    /// default size of 2 MiB.
    pub fn of(groups: Vec<Group>) -> Self {
        Self {
            groups,
            watch_response_bytes_max: 2 << 20,
        }
    }
}

impl Group {
    /// Creates a group of one client with the default key count, value size and think time.
    pub fn of(work: Work) -> Self {
        Self {
            work,
            clients: 1,
            keys: 6,
            value_bytes_max: 64,
            think_ns: 100 * MILLISECOND,
            target: Target::Any,
        }
    }

    /// Sets the think time so that the whole group performs about `per_second` operations per
    /// second.
    pub fn with_rate(mut self, per_second: u64) -> Self {
        self.think_ns = SECOND * self.clients.max(1) / per_second.max(1);
        self
    }

    fn sends_requests(&self) -> bool {
        !matches!(self.work, Work::Watch(_))
    }

    fn sample(stream: &mut Stream, work: Work, clients_max: u64) -> Self {
        Self {
            work,
            clients: stream.between(1, clients_max),
            keys: stream.between(1, 4),
            value_bytes_max: *stream.pick(&[8, 64, 700, 4000]),
            think_ns: *stream.pick(&[20, 100, 300]) * MILLISECOND,
            target: *stream.pick(&[
                Target::Any,
                Target::Any,
                Target::Each,
                Target::Leader,
                Target::Follower,
            ]),
        }
    }

    fn sample_mixed(stream: &mut Stream) -> Self {
        let work = Work::Mixed {
            compaction_ppm: *stream.pick(&[0, 5_000, 50_000]),
            lease_ppm: *stream.pick(&[0, 50_000, 300_000]),
            lease_ttl_max: stream.between(1, 3),
        };
        let group = Self::sample(stream, work, 6);
        Self {
            keys: stream.between(1, 12),
            target: Target::Any,
            ..group
        }
    }

    fn sample_watch(stream: &mut Stream, keys: u64) -> Self {
        let work = Work::Watch(WatchWork {
            start: None,
            watches_max: *stream.pick(&[1, 2, 2, 3, 3, 8]),
            restless_ppm: *stream.pick(&[0, 20_000, 100_000, 500_000]),
        });
        let group = Self::sample(stream, work, 4);
        Self {
            keys,
            think_ns: *stream.pick(&[1, 100, 2000]) * MILLISECOND,
            ..group
        }
    }
}

impl SessionWork {
    /// The default settings: short leases that are held briefly and usually revoked.
    pub const DEFAULT: Self = Self {
        ttl_max: 4,
        hold_ns: 500 * MILLISECOND,
        silent_ppm: 200_000,
    };

    fn sample(stream: &mut Stream) -> Self {
        Self {
            ttl_max: stream.between(1, 3),
            hold_ns: *stream.pick(&[1, 300, 2000]) * MILLISECOND,
            silent_ppm: *stream.pick(&[0, 200_000, 600_000]),
        }
    }
}

impl WatchWork {
    /// The default settings: each stream has one watch, which starts at a random revision.
    pub const DEFAULT: Self = Self {
        start: None,
        watches_max: 1,
        restless_ppm: 0,
    };
}

impl WatchStart {
    /// Picks a random kind of start revision.
    pub fn sample(stream: &mut Stream) -> Self {
        let future = Self::Future {
            ahead_min: 1,
            ahead_max: 60,
        };
        let past = Self::Past { behind_max: 30 };
        *stream.pick(&[
            Self::Now,
            Self::Now,
            Self::Beginning,
            past,
            future,
            Self::Compacted,
        ])
    }
}

impl Work {
    /// Returns whether this workload's clients authenticate as different users.
    pub fn has_users(&self) -> bool {
        matches!(self, Self::Auth | Self::Login)
    }

    /// Returns every kind of workload, with default settings, and its name in scenario files.
    pub fn kinds() -> impl Iterator<Item = (&'static str, Self)> {
        let session = SessionWork::DEFAULT;
        let mixed = Self::Mixed {
            compaction_ppm: 5_000,
            lease_ppm: 50_000,
            lease_ttl_max: 4,
        };
        [
            ("mixed", mixed),
            ("put", Self::Put),
            ("get", Self::Get { is_local: false }),
            ("get-serializable", Self::Get { is_local: true }),
            ("range", Self::Range { is_local: false }),
            ("range-serializable", Self::Range { is_local: true }),
            ("delete", Self::Delete),
            ("txn", Self::Txn),
            ("cas-chain", Self::Swap),
            ("register", Self::Register),
            ("lease", Self::Lease(session)),
            ("lock", Self::Lock(session)),
            ("election", Self::Election(session)),
            ("watch", Self::Watch(WatchWork::DEFAULT)),
            ("compaction", Self::Compaction { behind_max: 10 }),
            ("checkpoint", Self::Checkpoint),
            ("backup", Self::Backup),
            ("auth", Self::Auth),
            ("txn-read", Self::ReadTxn),
            ("auth-login", Self::Login),
            ("range-selected", Self::Selection),
            ("bulk", Self::Bulk),
        ]
        .into_iter()
    }

    /// Returns the kind of workload whose name in scenario files is `name`. The workload has its
    /// default settings.
    pub fn named(name: &str) -> Option<Self> {
        let found = Self::kinds().find(|(known, _)| *known == name);
        found.map(|(_, work)| work)
    }

    /// Returns the name of this kind of work in scenario files.
    pub fn name(&self) -> &'static str {
        let is_same = |other: &Self| match (self, other) {
            (Self::Get { is_local: one }, Self::Get { is_local: two })
            | (Self::Range { is_local: one }, Self::Range { is_local: two }) => one == two,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        };
        let known = Self::kinds().find(|(_, work)| is_same(work));
        known.map_or("", |(name, _)| name)
    }
}

impl Target {
    /// Parses a target from its name in a scenario file. Returns `None` if `name` is unknown.
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "any" => Self::Any,
            "each-member" => Self::Each,
            "leader" => Self::Leader,
            "follower" => Self::Follower,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_names_round_trip() {
        for (name, work) in Work::kinds() {
            assert_eq!(Work::named(name), Some(work.clone()));
            assert_eq!(Work::named(work.name()), Some(work));
        }
        assert_eq!(Work::named("nothing"), None);
        assert_eq!(Target::named("each-member"), Some(Target::Each));
    }

    #[test]
    fn random_workloads_cover_every_kind_of_work() {
        let mut names: Vec<_> = (0..2000)
            .flat_map(|seed| Load::sample(seed).groups)
            .map(|group| {
                assert!(group.clients > 0 && group.keys > 0 && group.keys <= KEYS_MAX);
                group.work.name()
            })
            .collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Work::kinds().count(), "{names:?}");
    }

    #[test]
    fn rate_applies_to_all_clients_together() {
        let group = Group {
            clients: 4,
            ..Group::of(Work::Put)
        };
        assert_eq!(group.clone().with_rate(20).think_ns, 200 * MILLISECOND);
        let mut load = Load::of(vec![group.clone().with_rate(7), group.with_rate(3)]);
        load.set_rate(20);
        let rates = load.groups.iter().map(|it| 4 * SECOND / it.think_ns);
        assert_eq!(rates.collect::<Vec<_>>(), [14, 6]);
    }
}
