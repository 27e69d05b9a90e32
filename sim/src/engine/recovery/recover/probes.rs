//! Simulates the network side of `quorateutl recover`: the responses to its probes.

use std::io::ErrorKind;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Status;
use quorate_core::maintenance::offline::{AddressKind, PeerStatus, PortState, ProbeResult};
use quorate_core::primitives::types::{ClusterId, Index, MemberId, Revision, Term};
use quorate_proto::errors;

use crate::runtime::random::Stream;

/// A member's host, as the operator sees it.
pub(super) struct Host {
    pub(super) access: Access,
    address: AddressKind,
    /// Whether the operator passes the member to `--assume-down`.
    pub(super) is_assumed_down: bool,
}

/// The way in which a member's addresses respond to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// A running member reports its status, and a stopped member's host refuses connections.
    Direct,
    /// Like `Direct`, but a status request fails with this error.
    StatusFails(&'static str),
    /// Like `Direct`, but the client port is closed, as it is while a member starts.
    PeerPortOnly,
    /// Connections fail with this error, whether or not the member is running.
    Blocked(ErrorKind),
    /// The client port refuses connections, and connections to the peer port time out.
    PeerPortBlocked,
    /// The host name has two addresses. One refuses connections, and the other is blocked.
    HalfBlocked,
    /// The member uses Unix sockets with relative paths, which the operator cannot find.
    RelativeSocket,
    /// The member is gone, and another cluster's member or a new member uses its address.
    Reused { is_same_cluster: bool },
}

pub(super) const OBSTACLES: &[Access] = &[
    Access::StatusFails(errors::USER_EMPTY),
    Access::StatusFails(errors::NO_LEADER),
    Access::StatusFails("invalid peer certificate: UnknownIssuer"),
    Access::StatusFails("context deadline exceeded"),
    Access::PeerPortOnly,
    Access::Blocked(ErrorKind::TimedOut),
    Access::Blocked(ErrorKind::HostUnreachable),
    Access::Blocked(ErrorKind::ConnectionReset),
    Access::PeerPortBlocked,
    Access::HalfBlocked,
    Access::RelativeSocket,
    Access::Reused {
        is_same_cluster: true,
    },
    Access::Reused {
        is_same_cluster: false,
    },
];

impl Host {
    pub(super) fn sample(random: &mut Stream, access: Access, is_down: bool) -> Self {
        let address = match access {
            Access::Blocked(_) | Access::HalfBlocked => AddressKind::Remote,
            _ => *random.pick(&[
                AddressKind::Remote,
                AddressKind::Loopback,
                AddressKind::AbsolutePath,
            ]),
        };
        // The operator is never wrong about a member that does not respond, because nothing could
        // detect that.
        let may_assume = is_down || !access.is_inconclusive();
        Self {
            access,
            address,
            is_assumed_down: may_assume && random.chance(600_000),
        }
    }

    /// Probes the client and peer URL of a member. `status` is `None` if the member is down.
    pub(super) fn probe(
        &self,
        record: &MemberRecord,
        mut identity: Metadata,
        status: Option<Status>,
    ) -> ProbeResult {
        let failed =
            |address, kind: ErrorKind| PortState::from_error(address, kind, kind.to_string());
        let refused = || failed(self.address, ErrorKind::ConnectionRefused);
        let both = |port: PortState| (port.clone(), port);
        let (client, peer) = match (self.access, status) {
            (Access::Blocked(kind), _) => both(failed(self.address, kind)),
            (Access::PeerPortBlocked, _) => (refused(), failed(self.address, ErrorKind::TimedOut)),
            (Access::HalfBlocked, _) => {
                let blocked = failed(self.address, ErrorKind::TimedOut);
                both(PortState::combine(vec![refused(), blocked]))
            }
            (Access::RelativeSocket, _) => {
                both(failed(AddressKind::RelativePath, ErrorKind::NotFound))
            }
            (Access::Reused { is_same_cluster }, _) => {
                match is_same_cluster {
                    true => identity.member = MemberId(!identity.member.0),
                    false => identity.cluster = ClusterId(!identity.cluster.0),
                }
                let last = (Term(1), Index(1));
                let status = PeerStatus::new(identity, None, last, Index(1), Revision(1));
                (PortState::Queried(Ok(status)), PortState::Open)
            }
            (_, None) => both(refused()),
            (Access::PeerPortOnly, Some(_)) => {
                let peer = PortState::combine(vec![refused(), PortState::Open]);
                (refused(), peer)
            }
            (Access::StatusFails(error), Some(_)) => {
                (PortState::Queried(Err(error.to_owned())), PortState::Open)
            }
            (Access::Direct, Some(it)) => {
                let last = (it.last.1, it.last.0);
                let status = PeerStatus::new(identity, it.leader, last, it.committed, it.revision);
                (PortState::Queried(Ok(status)), PortState::Open)
            }
        };
        ProbeResult::new(
            record.clone(),
            &[("client URL", client), ("peer URL", peer)],
        )
    }
}

impl Access {
    /// Returns whether a probe cannot tell a running member from a stopped one.
    pub(super) fn is_inconclusive(self) -> bool {
        matches!(
            self,
            Self::Blocked(_) | Self::PeerPortBlocked | Self::HalfBlocked | Self::RelativeSocket
        )
    }
}
