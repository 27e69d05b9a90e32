//! The table of everything that may make the cluster fail a client.

use Failure::*;

/// A way in which the cluster fails a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A request timed out, was late, or found no leader or no connection.
    Unavailable,
    /// A lease expired, although its client kept renewing it.
    LostLease,
    /// A write was rejected with NOSPACE.
    NoSpace,
    /// A request was rejected with "too many requests".
    Throttled,
    /// A watch ended, although it neither required a leader nor needed a compacted revision.
    EndedWatch,
    /// A request was rejected because its auth token was outdated.
    RejectedToken,
}

/// The part of the system on which a condition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Every member.
    Cluster,
    /// One member.
    Member(u64),
    /// The link between two members, in one or both directions.
    Link(u64, u64),
    /// One client, or its connections.
    Client(u64),
}

/// Declares [`Condition`] from rows of `Name: description => failures;`.
macro_rules! conditions {
    ($($name:ident: $text:literal => $failures:expr;)+) => {
        /// An injected fault or a state of the simulated hardware. A member's report is never one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Condition {
            $(#[doc = $text] $name,)+
        }

        impl Condition {
            /// Every condition.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns the name that reports and `guarantees.md` use.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }

            /// Returns the name of the counter for the failures that the condition has explained.
            pub fn counter(self) -> &'static str {
                match self { $(Self::$name => concat!("explained by: ", $text),)+ }
            }

            pub(super) fn explains(self, failure: Failure) -> bool {
                match self { $(Self::$name => $failures.contains(&failure),)+ }
            }
        }
    };
}

conditions! {
    Down: "stopped process" => [Unavailable, LostLease, EndedWatch];
    Paused: "paused process" => [Unavailable, LostLease, EndedWatch];
    Partition: "partition" => [Unavailable, LostLease, EndedWatch];
    MessageLoss: "message loss" => [Unavailable, LostLease, EndedWatch];
    SlowLink: "slow link" => [Unavailable, LostLease];
    SlowDisk: "slow disk" => [Unavailable, LostLease];
    BadClock: "wrong clock rate" => [Unavailable, LostLease];
    Damage: "damaged data" => [Unavailable, LostLease, EndedWatch];
    Reconfiguration: "membership change" => [Unavailable, LostLease, EndedWatch];
    Transfer: "leadership transfer" => [Unavailable];
    UnstableSettings: "unstable election settings" => [Unavailable, LostLease];
    FullVolume: "full volume" => [Unavailable, LostLease, NoSpace];
    LowMemory: "low memory" => [Unavailable, LostLease, NoSpace, Throttled, EndedWatch];
    Quota: "reached quota" => [NoSpace];
    Overload: "overload" => [Unavailable, Throttled];
    StalledClient: "stalled client" => [Unavailable, LostLease, Throttled, EndedWatch];
    OutdatedToken: "outdated token" => [RejectedToken];
}
