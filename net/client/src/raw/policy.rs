//! The client's sans-IO policy for endpoint choice, retries and login.
//!
//! [`CallPolicy`] decides what follows a failed attempt of one call. [`HealthCheck`] decides when
//! to leave an endpoint that keeps calls waiting. Neither reads a clock or uses the network.
//!
//! Both rely on probes. A probe is a small linearizable read, which a member cannot serve if it is
//! frozen, stalled, cut off from its peers or a learner.

use std::time::Duration;

/// Delay before retrying after every endpoint has failed. Same as in etcd.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// How long an endpoint counts as healthy after it has served a probe or a write.
const HEALTHY_FOR: Duration = Duration::from_millis(500);
/// How long a probe may take before the other endpoints are probed too.
const SUSPECT_AFTER: Duration = Duration::from_millis(250);
/// How much slower than another endpoint a previously healthy endpoint must be to be abandoned.
const SLOWNESS_MAX: Duration = Duration::from_millis(500);
/// How long a write without a deadline still waits for its response from an abandoned endpoint.
const WRITE_GRACE: Duration = Duration::from_secs(5);

/// Whether a request may be sent more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallKind {
    /// Executing the call twice is harmless.
    Idempotent,
    /// The call is sent again only if the member certainly did not execute it.
    AtMostOnce,
    /// Like `AtMostOnce`, for a call that works without a quorum and so must not wait for a probe.
    Local,
    /// Sending consumes the request, for example because it is a stream.
    SingleUse,
    /// Like `AtMostOnce`, for a call that writes and then makes further requests on the member. Any
    /// of those can be rejected, so a rejection does not prove that nothing was written.
    MultiStep,
}

/// How long a call keeps trying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Persistence {
    UntilDeadline,
    Forever,
    /// Like `Forever`, and a write is not sent until some endpoint is healthy.
    HoldingWrites,
    /// Until every endpoint has failed, for callers that report an outage to their own clients.
    EachEndpoint,
}

/// The reason why an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// There was no connection, so the call was not executed.
    Unreachable,
    /// Like `Unreachable`, but the endpoint will keep failing until it is reconfigured.
    Tls,
    /// A learner rejected the call without executing it.
    Learner,
    /// The member rejected the auth token without executing the call.
    Token,
    /// Like `Token`, but because users or roles have changed, which can happen any number of times.
    OutdatedToken,
    /// The member or the connection failed. If the call was sent, its outcome is unknown.
    Unavailable,
    /// Like `Unavailable`, after the member has waited for its whole request timeout.
    TimedOut,
    /// Any other member would return the same error.
    Permanent,
}

impl Fault {
    /// Returns whether later calls should go to another endpoint.
    pub(super) fn blames_endpoint(self) -> bool {
        matches!(
            self,
            Self::Unreachable | Self::Tls | Self::Learner | Self::Unavailable | Self::TimedOut
        )
    }
}

/// The action that follows a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    RetryAfter(Duration),
    LogInAndRetry,
    Fail,
}

/// The retry state of one call.
#[derive(Debug)]
pub(super) struct CallPolicy {
    kind: CallKind,
    persistence: Persistence,
    failures: usize,
    /// For each endpoint, whether it is a learner or has failed the TLS handshake.
    unusable: Vec<bool>,
    has_new_token: bool,
    may_be_applied: bool,
}

impl CallPolicy {
    pub(super) fn new(kind: CallKind, persistence: Persistence, endpoints: usize) -> Self {
        Self {
            kind,
            persistence,
            failures: 0,
            unusable: vec![false; endpoints],
            has_new_token: false,
            may_be_applied: false,
        }
    }

    /// Returns whether to probe an endpoint before sending. A write that is sent to a sick member
    /// cannot be moved, so it is held back if it can go elsewhere or can outwait the outage.
    pub(super) fn needs_probe(&self, since_healthy: Option<Duration>) -> bool {
        let endpoints = self.unusable.len();
        let has_alternative = match self.persistence {
            Persistence::UntilDeadline => endpoints > 1,
            Persistence::HoldingWrites => true,
            // If every probe fails, the request goes out anyway and the member decides.
            Persistence::Forever | Persistence::EachEndpoint => {
                endpoints > 1 && self.failures < endpoints
            }
        };
        let is_write = matches!(
            self.kind,
            CallKind::AtMostOnce | CallKind::SingleUse | CallKind::MultiStep
        );
        is_write && has_alternative && !is_recent(since_healthy)
    }

    /// Returns whether a single timeout after `waited` makes later calls avoid an endpoint. A
    /// wait near its `healthy_latency` says little, and the next member may be frozen. The health
    /// check decides then, which a lone endpoint does not have.
    pub(super) fn timeout_blames_endpoint(
        &self,
        waited: Duration,
        healthy_latency: Option<Duration>,
    ) -> bool {
        self.unusable.len() == 1
            || healthy_latency.is_none_or(|it| waited >= SUSPECT_AFTER + 2 * it)
    }

    pub(super) fn is_write(&self) -> bool {
        self.kind != CallKind::Idempotent
    }

    pub(super) fn retries_forever(&self) -> bool {
        matches!(
            self.persistence,
            Persistence::Forever | Persistence::HoldingWrites
        )
    }

    /// Returns whether some endpoint may yet serve this call.
    pub(super) fn has_usable_endpoint(&self) -> bool {
        self.unusable.contains(&false)
    }

    /// Returns whether some failed attempt may have written, whatever its error says.
    pub(super) fn may_be_applied(&self) -> bool {
        self.may_be_applied
    }

    /// Returns whether a response makes a probe unnecessary. Other kinds of call include some that
    /// a member serves without a quorum.
    pub(super) fn success_proves_health(&self) -> bool {
        matches!(self.kind, CallKind::AtMostOnce | CallKind::MultiStep)
    }

    /// Returns how long a sent request still waits after its endpoint is abandoned. `None` means
    /// until the deadline. A write waits because only the response can reveal its outcome.
    pub(super) fn grace(&self) -> Option<Duration> {
        match (self.kind, self.persistence) {
            (CallKind::Idempotent, _) => Some(Duration::ZERO),
            (CallKind::Local, _) | (_, Persistence::UntilDeadline) => None,
            _ => Some(WRITE_GRACE),
        }
    }

    pub(super) fn on_failure(&mut self, endpoint: usize, fault: Fault, was_sent: bool) -> Step {
        let was_served =
            was_sent && !matches!(fault, Fault::Unreachable | Fault::Tls | Fault::Learner);
        self.may_be_applied |= was_served && self.kind == CallKind::MultiStep;
        let may_resend = match self.kind {
            CallKind::Idempotent => true,
            CallKind::AtMostOnce | CallKind::Local | CallKind::MultiStep => {
                !matches!(fault, Fault::Unavailable | Fault::TimedOut)
            }
            CallKind::SingleUse => false,
        };
        if fault == Fault::Permanent || (was_sent && !may_resend) {
            return Step::Fail;
        }
        // Any other fault may be a restart, which invalidates even a new token.
        let had_new_token = std::mem::replace(&mut self.has_new_token, fault == Fault::Token);
        match fault {
            Fault::Token if had_new_token => return Step::Fail,
            Fault::Token | Fault::OutdatedToken => return Step::LogInAndRetry,
            _ => {}
        }
        self.failures += 1;
        self.unusable[endpoint] = matches!(fault, Fault::Learner | Fault::Tls);
        let endpoints = self.unusable.len();
        let is_exhausted = match (self.persistence, self.kind) {
            // The health check would have left this member by now, if another one could serve.
            (Persistence::EachEndpoint, _) if was_sent && fault == Fault::TimedOut => true,
            (Persistence::EachEndpoint, CallKind::Idempotent) => self.failures >= endpoints,
            // One pass with probes, and one without.
            (Persistence::EachEndpoint, _) => endpoints == 1 || self.failures >= 2 * endpoints,
            _ => !self.has_usable_endpoint(),
        };
        if is_exhausted {
            Step::Fail
        } else if self.failures.is_multiple_of(endpoints) {
            Step::RetryAfter(RETRY_DELAY)
        } else {
            Step::RetryAfter(Duration::ZERO)
        }
    }
}

/// Returns the endpoint to use after `failed` has failed. Concurrent calls that fail on the same
/// endpoint move on only once.
pub(super) fn next_endpoint(current: usize, failed: usize, endpoints: usize) -> usize {
    (current + usize::from(current == failed)) % endpoints
}

/// The next action in the health check of an endpoint that is in use.
///
/// An endpoint is abandoned only for one that is demonstrably better. A slow call, a slow network
/// or an outage of the whole cluster therefore interrupts nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthCheck {
    /// Probe the endpoint, and report to [`Self::after_probe`].
    Probe {
        timeout: Duration,
        replacement: Option<usize>,
    },
    /// Probe all endpoints, and report the first success to [`Self::after_search`].
    Search,
    Keep,
    /// Move the endpoint's calls and streams to this endpoint.
    AbandonFor(usize),
}

impl HealthCheck {
    pub(super) fn start(since_healthy: Option<Duration>) -> Self {
        if is_recent(since_healthy) {
            return Self::Keep;
        }
        Self::Probe {
            timeout: SUSPECT_AFTER,
            replacement: None,
        }
    }

    pub(super) fn after_probe(is_healthy: bool, replacement: Option<usize>) -> Self {
        if is_healthy {
            return Self::Keep;
        }
        replacement.map_or(Self::Search, Self::AbandonFor)
    }

    /// `found` is a healthy endpoint and the latency of its probe.
    pub(super) fn after_search(
        suspect: usize,
        has_responded: bool,
        found: Option<(usize, Duration)>,
    ) -> Self {
        match found.filter(|(endpoint, _)| *endpoint != suspect) {
            None => Self::Keep,
            // After an election, all members recover at about the same time.
            Some((endpoint, latency)) if has_responded => Self::Probe {
                timeout: latency + SLOWNESS_MAX,
                replacement: Some(endpoint),
            },
            Some((endpoint, _)) => Self::AbandonFor(endpoint),
        }
    }
}

fn is_recent(since_healthy: Option<Duration>) -> bool {
    since_healthy.is_some_and(|elapsed| elapsed < HEALTHY_FOR)
}

#[cfg(test)]
mod tests {
    use super::CallKind::*;
    use super::Persistence::*;
    use super::*;

    const AT_ONCE: Step = Step::RetryAfter(Duration::ZERO);
    const LATER: Step = Step::RetryAfter(RETRY_DELAY);

    #[test]
    fn write_with_unknown_outcome_is_never_resent() {
        for kind in [AtMostOnce, Local, SingleUse, MultiStep] {
            for persistence in [UntilDeadline, Forever, HoldingWrites, EachEndpoint] {
                let mut call = CallPolicy::new(kind, persistence, 3);
                assert_eq!(call.on_failure(0, Fault::Unavailable, false), AT_ONCE);
                assert_eq!(call.on_failure(1, Fault::Unavailable, true), Step::Fail);
            }
        }
    }

    #[test]
    fn learner_rejection_is_final_only_if_all_endpoints_are_learners() {
        let mut call = CallPolicy::new(AtMostOnce, Forever, 2);
        assert_eq!(call.on_failure(0, Fault::Learner, true), AT_ONCE);
        assert_eq!(call.on_failure(1, Fault::Unreachable, false), LATER);
        assert_eq!(call.on_failure(0, Fault::Learner, true), AT_ONCE);
        assert_eq!(call.on_failure(1, Fault::Learner, true), Step::Fail);
    }

    #[test]
    fn call_logs_in_once_per_outage() {
        let mut call = CallPolicy::new(Idempotent, Forever, 1);
        assert_eq!(call.on_failure(0, Fault::Token, true), Step::LogInAndRetry);
        assert_eq!(call.on_failure(0, Fault::Unavailable, true), LATER);
        assert_eq!(call.on_failure(0, Fault::Token, true), Step::LogInAndRetry);
        assert_eq!(call.on_failure(0, Fault::Token, true), Step::Fail);
    }

    #[test]
    fn call_outlasts_any_number_of_changes_to_users() {
        let mut call = CallPolicy::new(AtMostOnce, UntilDeadline, 1);
        for fault in [
            Fault::Token,
            Fault::OutdatedToken,
            Fault::OutdatedToken,
            Fault::Token,
        ] {
            assert_eq!(call.on_failure(0, fault, true), Step::LogInAndRetry);
        }
    }

    #[test]
    fn forwarded_request_is_sent_once_even_if_all_probes_fail() {
        let mut call = CallPolicy::new(SingleUse, EachEndpoint, 2);
        assert!(!call.needs_probe(Some(Duration::ZERO)));
        for (endpoint, step) in [(0, AT_ONCE), (1, LATER)] {
            assert!(call.needs_probe(Some(HEALTHY_FOR)));
            assert_eq!(call.on_failure(endpoint, Fault::Unavailable, false), step);
        }
        assert!(!call.needs_probe(None));
        assert_eq!(call.on_failure(0, Fault::Learner, true), Step::Fail);
    }

    #[test]
    fn forwarded_request_waits_for_only_one_request_timeout() {
        let mut call = CallPolicy::new(Idempotent, EachEndpoint, 3);
        assert_eq!(call.on_failure(0, Fault::Unavailable, true), AT_ONCE);
        assert_eq!(call.on_failure(1, Fault::TimedOut, true), Step::Fail);
        let mut own = CallPolicy::new(Idempotent, UntilDeadline, 3);
        assert_eq!(own.on_failure(0, Fault::TimedOut, true), AT_ONCE);
        let mut write = CallPolicy::new(AtMostOnce, UntilDeadline, 3);
        assert_eq!(write.on_failure(0, Fault::TimedOut, true), Step::Fail);
    }

    #[test]
    fn concurrent_failures_skip_no_endpoint() {
        assert_eq!(next_endpoint(2, 2, 3), 0);
        assert_eq!(next_endpoint(0, 2, 3), 0);
    }

    #[test]
    fn endpoint_is_abandoned_only_for_a_better_one() {
        use HealthCheck::*;
        let latency = Duration::from_secs(1);
        assert_eq!(HealthCheck::after_probe(false, None), Search);
        assert_eq!(HealthCheck::after_search(0, true, None), Keep);
        assert_eq!(HealthCheck::after_search(0, true, Some((0, latency))), Keep);
        let second_probe = Probe {
            timeout: latency + SLOWNESS_MAX,
            replacement: Some(1),
        };
        let found = Some((1, latency));
        assert_eq!(HealthCheck::after_search(0, true, found), second_probe);
        assert_eq!(HealthCheck::after_probe(true, Some(1)), Keep);
        assert_eq!(HealthCheck::after_probe(false, Some(1)), AbandonFor(1));
    }
}
