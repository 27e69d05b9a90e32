//! The faults of `quorate-sim chaos`, and the client traffic that triggers them.

use std::fmt;
use std::time::Duration;

use crate::runtime::units::Unit;

/// One fault with all of its random choices resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fault {
    /// The kind of fault.
    pub kind: Kind,
    /// The moment at which the fault starts.
    pub trigger: Trigger,
    /// For a trigger that counts messages: the time at which the count starts.
    pub since: Duration,
    /// The target, if the kind [targets a member](Kind::targets_member).
    pub node: Node,
    /// How long the fault lasts.
    pub duration: Duration,
    /// For a watch fault: whether the history is compacted while the events are withheld.
    pub compact: bool,
}

/// A kind of fault. `e2e/chaos/README.md` describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// A request succeeds, but the connection closes before the response.
    LostResponse,
    /// The connection closes before the member receives a request.
    LostRequest,
    /// A request reaches the member late.
    Delay,
    /// A watch stream stops delivering events, and then its connection closes.
    WatchReset,
    /// A watch stream delivers its events late.
    WatchStall,
    /// The history is compacted up to the current revision.
    Compact,
    /// Keep-alives are delayed until a lease has expired.
    LeaseExpiry,
    /// An operator revokes a lease.
    LeaseRevoke,
    /// A member is killed and later restarted.
    Crash,
    /// Leadership moves to another member.
    Transfer,
    /// A member is cut off from its peers, but not from clients.
    Partition,
    /// A member's client connections stay open but carry nothing.
    Blackhole,
    /// A member's client connections close.
    Reset,
    /// The client's auth tokens become invalid.
    TokenExpiry,
    /// The NOSPACE alarm is active.
    NoSpace,
    /// A member has so many pending requests that it rejects new ones.
    Overload,
    /// The cluster is restored from an earlier backup.
    Restore,
}

/// The start of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    /// This long after the client's first request.
    At(Duration),
    /// At a message of the client.
    After {
        /// The class of messages to count.
        traffic: Traffic,
        /// Only messages about a key with this prefix count. Empty counts all messages.
        prefix: String,
        /// The one-based number of the message.
        occurrence: u64,
    },
}

/// A class of messages between the client and the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Traffic {
    /// Any request or watch event.
    Any,
    /// A range request, or a transaction without writes.
    Read,
    /// A put, a delete, or a transaction with writes.
    Write,
    /// A put request.
    Put,
    /// A delete request.
    Delete,
    /// A transaction.
    Txn,
    /// A request to create a watch.
    Watch,
    /// A watch response that contains events.
    WatchEvent,
    /// A request for a new lease.
    LeaseGrant,
    /// A lease keep-alive.
    KeepAlive,
    /// A request to the lock service, or a campaign in the election service.
    Lock,
}

/// The member that a fault targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Node {
    /// The member that the triggering message goes to or comes from.
    Any,
    /// The current leader.
    Leader,
    /// A member other than the current leader.
    Follower,
    /// The member with this zero-based index.
    Member(usize),
}

impl Fault {
    /// Creates a fault that targets [`Node::Any`] and does not compact.
    pub fn new(kind: Kind, trigger: Trigger, duration: Duration) -> Self {
        Self {
            kind,
            trigger,
            since: Duration::ZERO,
            node: Node::Any,
            duration,
            compact: false,
        }
    }

    /// Formats the fault as a `[[fault]]` table.
    pub(super) fn to_table(&self) -> String {
        let mut lines = vec!["[[fault]]".to_owned(), format!("do = \"{}\"", self.kind)];
        if self.node != Node::Any {
            lines.push(format!("node = \"{}\"", name_of(&Node::NAMES, self.node)));
        }
        lines.push(match &self.trigger {
            Trigger::At(time) => format!("from = {}", quoted_duration(*time)),
            Trigger::After {
                traffic,
                prefix,
                occurrence,
            } => {
                let prefix = match prefix.as_str() {
                    "" => String::new(),
                    prefix => format!(", prefix = {}", serde_json::Value::from(prefix)),
                };
                let rest = match self.since {
                    Duration::ZERO => prefix,
                    since => format!("{prefix}, since = {}", quoted_duration(since)),
                };
                format!("from = {{ after = \"{traffic}\", occurrence = {occurrence}{rest} }}")
            }
        });
        if self.kind.default_duration().is_some() {
            lines.push(format!("for = {}", quoted_duration(self.duration)));
        }
        if self.compact {
            lines.push("compact = true".to_owned());
        }
        lines.join("\n")
    }
}

impl Kind {
    /// Every kind, with its name in scenario files.
    pub const NAMES: [(&str, Self); 17] = [
        ("lost-response", Self::LostResponse),
        ("lost-request", Self::LostRequest),
        ("delay", Self::Delay),
        ("watch-reset", Self::WatchReset),
        ("watch-stall", Self::WatchStall),
        ("compact", Self::Compact),
        ("lease-expiry", Self::LeaseExpiry),
        ("lease-revoke", Self::LeaseRevoke),
        ("crash", Self::Crash),
        ("transfer", Self::Transfer),
        ("partition", Self::Partition),
        ("blackhole", Self::Blackhole),
        ("reset", Self::Reset),
        ("token-expiry", Self::TokenExpiry),
        ("no-space", Self::NoSpace),
        ("overload", Self::Overload),
        ("restore", Self::Restore),
    ];

    /// Returns the kind's name in scenario files.
    pub fn name(self) -> &'static str {
        name_of(&Self::NAMES, self)
    }

    /// Returns whether the fault affects one member, which the key `node` selects.
    pub fn targets_member(self) -> bool {
        use Kind::*;
        matches!(self, Crash | Partition | Blackhole | Reset | Overload)
    }

    /// Returns the traffic that triggers the fault by default, if it acts on one message.
    pub fn acts_on(self) -> Option<Traffic> {
        match self {
            Self::LostResponse | Self::LostRequest => Some(Traffic::Write),
            Self::Delay => Some(Traffic::Any),
            Self::WatchReset | Self::WatchStall => Some(Traffic::WatchEvent),
            Self::LeaseExpiry | Self::LeaseRevoke => Some(Traffic::KeepAlive),
            _ => None,
        }
    }

    /// Returns whether messages of the class `traffic` can trigger the fault.
    pub(super) fn accepts(self, traffic: Traffic) -> bool {
        use Traffic::*;
        match self {
            Self::LostResponse => !matches!(traffic, Watch | WatchEvent | KeepAlive),
            Self::LostRequest => traffic != WatchEvent,
            Self::WatchReset | Self::WatchStall => traffic == WatchEvent,
            Self::LeaseExpiry | Self::LeaseRevoke => traffic == KeepAlive,
            _ => true,
        }
    }

    /// Returns the default of the key `for`, or `None` if the kind does not have that key.
    pub(super) fn default_duration(self) -> Option<Duration> {
        use Kind::*;
        match self {
            LostResponse | LostRequest => Some(Duration::ZERO),
            Delay | WatchReset => Some(Duration::from_millis(300)),
            WatchStall | Crash | Partition | Blackhole | NoSpace | Overload | Restore => {
                Some(Duration::from_secs(2))
            }
            Compact | LeaseExpiry | LeaseRevoke | Transfer | Reset | TokenExpiry => None,
        }
    }
}

impl Trigger {
    /// Returns the trigger for the `occurrence`th message of the class `traffic`, on any key.
    pub fn after(traffic: Traffic, occurrence: u64) -> Self {
        Self::After {
            traffic,
            prefix: String::new(),
            occurrence,
        }
    }
}

impl Traffic {
    pub(super) const NAMES: [(&str, Self); 11] = [
        ("message", Self::Any),
        ("read", Self::Read),
        ("write", Self::Write),
        ("put", Self::Put),
        ("delete", Self::Delete),
        ("txn", Self::Txn),
        ("watch", Self::Watch),
        ("watch-event", Self::WatchEvent),
        ("lease-grant", Self::LeaseGrant),
        ("keep-alive", Self::KeepAlive),
        ("lock", Self::Lock),
    ];
}

impl Node {
    pub(super) const NAMES: [(&str, Self); 6] = [
        ("any", Self::Any),
        ("leader", Self::Leader),
        ("follower", Self::Follower),
        ("m1", Self::Member(0)),
        ("m2", Self::Member(1)),
        ("m3", Self::Member(2)),
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        match self.node {
            Node::Any => {}
            Node::Leader => write!(f, " of the leader")?,
            Node::Follower => write!(f, " of a follower")?,
            Node::Member(index) => write!(f, " of m{}", index + 1)?,
        }
        if self.compact {
            write!(f, " with compaction")?;
        }
        match &self.trigger {
            Trigger::At(time) if time.is_zero() => {}
            Trigger::At(time) => write!(f, " at {time:?}")?,
            Trigger::After {
                traffic,
                prefix,
                occurrence,
            } => {
                write!(f, " at {traffic} {occurrence}")?;
                if !prefix.is_empty() {
                    write!(f, " on {prefix}")?;
                }
                if !self.since.is_zero() {
                    write!(f, " since {:?}", self.since)?;
                }
            }
        }
        match self.duration.is_zero() {
            true => Ok(()),
            false => write!(f, " for {:?}", self.duration),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(&Self::NAMES, *self))
    }
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    let row = names.iter().find(|(_, named)| *named == value);
    row.expect("every value has a name").0
}

fn quoted_duration(duration: Duration) -> String {
    Unit::Duration(0).format(duration.as_nanos() as i64)
}
