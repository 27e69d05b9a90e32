//! Checks that a request takes effect while its client waits for it, where the Raft log cannot show
//! that. A renewal leaves no entry, and an entry does not record when its member submitted it.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::decisions::availability::Extension;
use quorate_core::protocol::interface;
use quorate_net::client::ClientError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{Entry, Message, MessageType};
use quorate_sim_clients::history::{Call, CallResponse, Outcome, Request};

/// The times at which the members' Raft nodes have handled the clients' requests.
#[derive(Debug, Default)]
pub(crate) struct RequestTracker {
    /// For each lease, the times at which a node was asked to renew it.
    renewals: BTreeMap<i64, Vec<Duration>>,
    /// For each proposal, the machine that its client has sent it to.
    origins: HashMap<Bytes, usize>,
    /// For each request, without its header, its latest submission to Raft.
    submissions: HashMap<Vec<u8>, Submission>,
}

/// A member appends a proposal as leader, or forwards it to the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Submission {
    pub(crate) machine: usize,
    pub(crate) at: Duration,
    /// Since when that member has been able to receive a cancellation without delay.
    pub(crate) responsive_since: Duration,
}

impl RequestTracker {
    pub(crate) fn on_request(
        &mut self,
        machine: usize,
        now: Duration,
        request: &interface::Request,
    ) {
        match request {
            interface::Request::Propose(data) => _ = self.origins.insert(data.clone(), machine),
            interface::Request::LeaseRenew(id) | interface::Request::LeaseRenewForwarded(id) => {
                self.renewals.entry(id.0).or_default().push(now);
            }
            _ => {}
        }
    }

    pub(crate) fn on_send(&mut self, submission: Submission, message: &Message) {
        let is_plain = message.kind() == Ok(MessageType::MsgProp);
        if is_plain || Extension::of(message) == Some(Extension::Proposal) {
            for entry in &message.entries {
                self.on_submission(submission, entry);
                // In plain Raft, a peer can forward the proposal back to its origin at any time.
                if is_plain {
                    self.origins.remove(&entry.payload());
                }
            }
        }
    }

    pub(crate) fn on_submission(&mut self, submission: Submission, entry: &Entry) {
        if self.origins.get(&entry.payload()) == Some(&submission.machine)
            && let Ok(mut request) = pb::InternalRaftRequest::decode(entry.payload())
        {
            request.header = None;
            request.id = 0;
            self.submissions.insert(request.encode_to_vec(), submission);
        }
    }

    /// Returns the property that applies to `call`, and its verdict. A cancellation may take
    /// `grace` to reach a responsive member's node.
    pub(crate) fn check(
        &self,
        call: &Call,
        grace: Duration,
    ) -> Option<(&'static str, Result<(), String>)> {
        let [invoked, returned] = [call.invoked, call.returned].map(Duration::from_nanos);
        match (&call.request, &call.outcome) {
            (Request::KeepAlive(id), Outcome::Answered(CallResponse::KeepAlive(1..))) => {
                let mut times = self.renewals.get(id).into_iter().flatten();
                let found = times.find(|it| (invoked..=returned).contains(*it));
                let stale = || {
                    format!(
                        "a renewal of lease {id:x} succeeded, but no member renewed it between the \
                         request at {invoked:.3?} and the response at {returned:.3?}"
                    )
                };
                Some(("lease.renewal", found.map(|_| ()).ok_or_else(stale)))
            }
            // Without a value, the submission may belong to an equal put of another call.
            (Request::Put(put), _) if put.value.is_empty() => None,
            (Request::Put(_) | Request::Txn(_), Outcome::Unknown(error))
                if *error == ClientError::Deadline.to_string() =>
            {
                let found = self
                    .submissions
                    .get(&call.request.proposal()?.encode_to_vec());
                let Submission { machine, at, .. } =
                    *found.filter(|it| it.responsive_since <= invoked)?;
                let late = || {
                    format!(
                        "m{machine} proposed a write at {at:.2?}, although its client had \
                         canceled it at {returned:.2?}: {:?}",
                        call.request
                    )
                };
                Some((
                    "contract.canceled",
                    (at <= returned + grace).then_some(()).ok_or_else(late),
                ))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::LeaseId;

    use super::*;

    #[test]
    fn a_renewal_from_before_the_request_does_not_count() {
        let mut tracker = RequestTracker::default();
        let call = Call {
            client: 1,
            invoked: 10,
            returned: 20,
            request: Request::KeepAlive(7),
            outcome: Outcome::Answered(CallResponse::KeepAlive(5)),
        };
        for (at, holds) in [(9, false), (15, true)] {
            let renewal = interface::Request::LeaseRenew(LeaseId(7));
            tracker.on_request(0, Duration::from_nanos(at), &renewal);
            assert_eq!(
                tracker.check(&call, Duration::ZERO).unwrap().1.is_ok(),
                holds
            );
        }
    }
}
