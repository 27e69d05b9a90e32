//! Executes a call as its [`CallPolicy`] directs. Every RPC of the client goes through this loop.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::debug;

use super::fault::abandoned_status;
use super::policy::{CallKind, CallPolicy, Fault, Persistence, Step};
use super::{Client, MemberChannel, RetryLog, monitor, with_deadline};
use crate::error::{Error, Result};

/// How far an attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Connecting,
    Probing,
    Sent,
}

impl Client {
    /// Makes an idempotent RPC on behalf of another client, and tries each endpoint at most once.
    /// The caller supplies the credentials and the timeout.
    pub async fn forward_idempotent<T, F>(&self, send: impl FnMut(MemberChannel) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let endpoints = self.pool.endpoints.len();
        let mut policy =
            CallPolicy::new(CallKind::Idempotent, Persistence::EachEndpoint, endpoints);
        let result = self.execute(&mut policy, None, send).await;
        result.map_err(|(error, _)| error)
    }

    /// Makes an RPC that cannot be repeated, on a healthy member if there is one. The caller
    /// supplies the credentials and the timeout.
    pub async fn forward_once<T, F>(&self, send: impl FnOnce(MemberChannel) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let endpoints = self.pool.endpoints.len();
        let mut policy = CallPolicy::new(CallKind::SingleUse, Persistence::EachEndpoint, endpoints);
        let mut send = Some(send);
        let send = |channel| send.take().expect("the policy never resends this call")(channel);
        let result = self.execute(&mut policy, None, send).await;
        result.map_err(|(error, _)| error)
    }

    /// Makes a call, and logs in when necessary. `send` must attach the latest token.
    pub async fn call_until<T, F>(
        &self,
        kind: CallKind,
        deadline: Option<Instant>,
        send: impl Fn(MemberChannel) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut policy = self.policy(kind, deadline);
        let generation = AtomicU64::new(0);
        let send = |channel| {
            generation.store(self.pool.token_generation(), Relaxed);
            send(channel)
        };
        let error = loop {
            if let Err(error) = self.log_in_if_needed(deadline).await {
                break error;
            }
            match self.execute(&mut policy, deadline, &send).await {
                Ok(response) => return Ok(response),
                Err((error, Step::LogInAndRetry)) if self.pool.can_retry(error.fault()) => {}
                Err((error, _)) => break error,
            }
            self.pool.reject_token(generation.load(Relaxed));
        };
        Err(match policy.may_be_applied() {
            true => error.into_outcome_unknown(),
            false => error,
        })
    }

    pub(super) fn policy(&self, kind: CallKind, deadline: Option<Instant>) -> CallPolicy {
        let persistence = deadline.map_or(self.without_deadline, |_| Persistence::UntilDeadline);
        CallPolicy::new(kind, persistence, self.pool.endpoints.len())
    }

    /// Makes attempts until one succeeds, or until the next step is to log in or to fail.
    pub(super) async fn execute<T, F>(
        &self,
        policy: &mut CallPolicy,
        deadline: Option<Instant>,
        mut send: impl FnMut(MemberChannel) -> F,
    ) -> Result<T, (Error, Step)>
    where
        F: Future<Output = Result<T, Status>>,
    {
        if self.pool.endpoints.len() > 1 {
            let spawn = || drop(tokio::spawn(monitor::run(Arc::downgrade(&self.pool))));
            self.pool.monitor.call_once(spawn);
        }
        let (mut last_error, mut log) = (None, RetryLog::default());
        loop {
            let (index, mut stage) = (self.pool.current(), Stage::Connecting);
            let attempt = Box::pin(self.attempt(index, policy, &mut stage, &mut send));
            let is_late = || deadline.is_some_and(|deadline| deadline <= Instant::now());
            let allowed = deadline.map(|it| it.saturating_duration_since(Instant::now()));
            let result = with_deadline(deadline, attempt).await;
            let error = match result {
                Some(Ok(response)) => return Ok(response),
                // A member that enforces the same deadline may report it in its own words.
                Some(Err(error)) if stage != Stage::Sent || !is_late() => error,
                _ => {
                    let (slot, waited) = (&self.pool.slots[index], allowed.unwrap_or_default());
                    if slot.has_timed_out.swap(true, Relaxed)
                        || policy.timeout_blames_endpoint(waited, slot.healthy_latency())
                    {
                        self.pool.avoid(index);
                    }
                    if stage == Stage::Sent && policy.is_write() {
                        return Err((Error::Timeout.after_write(), Step::Fail));
                    }
                    // An earlier attempt's error does not explain why this member is slow.
                    let error = last_error.filter(|_| stage == Stage::Connecting);
                    return Err((error.unwrap_or(Error::Timeout), Step::Fail));
                }
            };
            let fault = error.fault();
            if fault.blames_endpoint() {
                self.pool.avoid_after(index, &error);
            }
            let step = policy.on_failure(index, fault, stage == Stage::Sent);
            let error = match error {
                // One misconfigured member is only an outage.
                Error::Tls { endpoint, reason } if policy.has_usable_endpoint() => {
                    Error::Unreachable { endpoint, reason }
                }
                _ if stage == Stage::Sent && policy.is_write() => error.after_write(),
                _ => error,
            };
            // A voter's error explains an outage better than a learner's rejection does.
            let error = last_error
                .filter(|_| fault == Fault::Learner)
                .unwrap_or(error);
            let delay = match step {
                Step::RetryAfter(delay) => delay,
                step => return Err((error, step)),
            };
            if deadline.is_some_and(|deadline| Instant::now() + delay >= deadline) {
                return Err((error, Step::Fail));
            }
            if policy.retries_forever() {
                log.record("call the cluster", &error);
            } else {
                // The caller receives an error if the failures persist.
                debug!(%error, "failed to call the cluster; retrying");
            }
            last_error = Some(error);
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }

    async fn attempt<T, F>(
        &self,
        index: usize,
        policy: &CallPolicy,
        stage: &mut Stage,
        send: &mut impl FnMut(MemberChannel) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let (pool, endpoint) = (&self.pool, &self.pool.endpoints[index]);
        let slot = &pool.slots[index];
        let mut abandoned = pin!(slot.abandoned());
        let prepare = async {
            let connection = pool.connection(index).await?;
            if policy.needs_probe(slot.since_healthy()) {
                *stage = Stage::Probing;
                Box::pin(pool.probe(index)).await?;
            }
            Ok::<_, Error>(connection)
        };
        let connection = tokio::select! {
            biased;
            () = &mut abandoned => return Err(abandoned_status(endpoint).into()),
            connection = prepare => connection?,
        };
        *stage = Stage::Sent;
        let response = send(MemberChannel {
            connection: Arc::clone(&connection),
            pool: Arc::clone(pool),
            index,
            is_probe: false,
        });
        let give_up = async {
            abandoned.await;
            match policy.grace() {
                Some(grace) => sleep(grace).await,
                None => pending().await,
            }
        };
        let response = tokio::select! {
            biased;
            response = response => response,
            () = give_up => Err(abandoned_status(endpoint)),
        };
        if response.is_ok() {
            slot.has_timed_out.store(false, Relaxed);
            if policy.success_proves_health() {
                slot.mark_healthy();
            }
        }
        response.map_err(|status| pool.call_error(index, &*connection, status))
    }
}
