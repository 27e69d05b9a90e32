//! Turns the results of probing a member's URLs into [`Evidence`] for disaster recovery.
//!
//! A probe starts with a plain socket connection, which needs no credentials. A member that accepts
//! the connection counts as running, even if TLS, authentication or a stall hides its status.

use std::io::ErrorKind;

use super::recovery_check::{Evidence, PeerStatus};
use crate::files::checkpoint::MemberRecord;
use crate::primitives::types::MemberId;

/// The kind of a socket address, which determines what a failed connection proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AddressKind {
    /// An IP address other than a loopback address.
    Remote,
    /// A loopback IP address.
    Loopback,
    /// The absolute path of a Unix socket.
    AbsolutePath,
    /// The relative path of a Unix socket.
    RelativePath,
}

/// The result of probing one URL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PortState {
    /// A process accepted the connection, and its status was not requested.
    Open,
    /// A process accepted the connection, and this is its response to a status request.
    Queried(Result<PeerStatus, String>),
    /// The host is reachable, but no process listens at the address.
    Closed,
    /// The connection failed with this error, which does not prove that no process listens.
    Unreachable(String),
}

impl PortState {
    /// Classifies a failed connection. `message` describes the error to the operator.
    pub fn from_error(address: AddressKind, error: ErrorKind, message: String) -> Self {
        let is_closed = match address {
            AddressKind::Remote => error == ErrorKind::ConnectionRefused,
            // `localhost` resolves to `::1` even if IPv6 is disabled. Connecting then fails with
            // another error, but nothing can be listening on that address either.
            AddressKind::Loopback => error != ErrorKind::TimedOut,
            AddressKind::AbsolutePath => {
                matches!(error, ErrorKind::NotFound | ErrorKind::ConnectionRefused)
            }
            // The path is relative to the member's working directory, which is unknown here.
            AddressKind::RelativePath => false,
        };
        match is_closed {
            true => Self::Closed,
            false => Self::Unreachable(message),
        }
    }

    /// Combines the results for all addresses that one host name resolves to.
    pub fn combine(addresses: Vec<Self>) -> Self {
        if addresses.contains(&Self::Open) {
            return Self::Open;
        }
        let unreachable = addresses.into_iter().find(|it| *it != Self::Closed);
        unreachable.unwrap_or(Self::Closed)
    }
}

/// The result of probing one member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProbeResult {
    /// The member.
    pub record: MemberRecord,
    /// The conclusion from all of the member's URLs.
    pub evidence: Evidence,
    /// The URL and the error that `evidence` is based on, for the operator.
    pub detail: String,
}

impl ProbeResult {
    /// Combines the results for a member's client and peer URLs.
    pub fn new(record: MemberRecord, urls: &[(&str, PortState)]) -> Self {
        let strength = |port: &PortState| match port {
            PortState::Closed => 0,
            PortState::Unreachable(_) => 1,
            PortState::Open => 2,
            PortState::Queried(Err(_)) => 3,
            PortState::Queried(Ok(_)) => 4,
        };
        let (evidence, detail) = match urls.iter().max_by_key(|(_, port)| strength(port)) {
            Some((url, PortState::Queried(Ok(status)))) => {
                (Evidence::Running(*status), (*url).to_owned())
            }
            Some((url, PortState::Queried(Err(error)))) => {
                (Evidence::Listening, format!("{url}: {error}"))
            }
            Some((url, PortState::Open)) => {
                (Evidence::Listening, format!("{url} accepts connections"))
            }
            Some((url, PortState::Unreachable(error))) => {
                (Evidence::Unreachable, format!("{url}: {error}"))
            }
            Some((_, PortState::Closed)) | None => {
                (Evidence::Down, "connection refused".to_owned())
            }
        };
        Self {
            record,
            evidence,
            detail,
        }
    }

    /// Records the operator's statement that the member with the name or hexadecimal ID `given` is
    /// down. The statement never overrides a member that responded. Returns whether `given`
    /// identifies exactly one of `members`.
    pub fn assume_down(members: &mut [Self], given: &str) -> bool {
        let id = u64::from_str_radix(given, 16).ok().map(MemberId);
        let is_named = |record: &MemberRecord| record.name == given || Some(record.id) == id;
        let mut named = members.iter_mut().filter(|it| is_named(&it.record));
        let (Some(member), None) = (named.next(), named.next()) else {
            return false;
        };
        if member.evidence == Evidence::Unreachable {
            member.evidence = Evidence::Down;
            member.detail = format!("assumed ({})", member.detail);
        }
        true
    }

    /// Returns the evidence about `members` in the form that [`super::check_recovery`] takes.
    pub fn evidence_of(members: &[Self]) -> Vec<(MemberId, Evidence)> {
        let evidence = members.iter().map(|it| (it.record.id, it.evidence.clone()));
        evidence.collect()
    }
}
