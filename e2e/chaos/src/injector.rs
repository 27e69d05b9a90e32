//! Starts and ends faults. A fault only withholds traffic, closes connections, or acts on real
//! members. It never invents or changes a response.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_sim::scenario::chaos::{Fault, Kind, Node, Traffic, Trigger};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, require_binary};
use crate::plan::Plan;
use crate::schedule::{Armed, Message, Schedule, SlowGrants};
use crate::state::{Block, Link, MEMBERS, State, lock};
use crate::trace::{Call, Injection, Request};

const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How far into a lease's last second writes are still forwarded. The remainder is shorter than
/// usual request timeouts, so the client is still waiting when the lease expires.
const WRITES_BLOCKED_AFTER: Duration = Duration::from_millis(500);
/// Clients send a keep-alive right after the grant. This lets them use the lease before losing it.
const REVOKE_DELAY: Duration = Duration::from_secs(1);
/// How long a watch fault waits for another revision, without which compaction has no effect.
const NEXT_REVISION_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Injector {
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Cluster,
    /// The path of `quorateutl` or `etcdutl`.
    restore_tool: PathBuf,
    pub(crate) plan: Plan,
    /// Whether the plan has started, which it does at readiness or else at the first request.
    has_started: AtomicBool,
    added: AtomicUsize,
    schedule: Mutex<Schedule>,
    grants: Mutex<SlowGrants>,
    /// The plan index of the fault that the slow grants belong to.
    lease_expiry: Option<usize>,
    /// Canceling this token ends the planned faults early.
    planned: CancellationToken,
    /// Canceling this token ends the faults that the HTTP API has added so far.
    requested: Mutex<CancellationToken>,
}

/// The message that triggered a fault, or nothing if the fault started at a time.
#[derive(Clone, Debug, Default)]
struct Origin {
    link: Option<Link>,
    lease: i64,
    /// The revision of the first event in a watch response.
    revision: i64,
}

/// A running fault.
struct Active {
    fault: Fault,
    origin: Origin,
    healing: CancellationToken,
    /// Dropping this releases the triggering message.
    hold: Option<oneshot::Sender<()>>,
}

impl Injector {
    pub(crate) fn new(
        state: Arc<State>,
        cluster: Cluster,
        restore_tool: PathBuf,
        plan: &Plan,
    ) -> Arc<Self> {
        let lease_expiry = plan
            .faults
            .iter()
            .position(|it| it.kind == Kind::LeaseExpiry);
        let mut schedule = Schedule::default();
        if !plan.awaits_readiness {
            schedule.arm_plan(&plan.faults);
        }
        Arc::new(Self {
            state,
            cluster,
            restore_tool,
            plan: plan.clone(),
            has_started: AtomicBool::new(false),
            added: AtomicUsize::new(0),
            schedule: Mutex::new(schedule),
            grants: Mutex::default(),
            lease_expiry,
            planned: CancellationToken::new(),
            requested: Mutex::default(),
        })
    }

    /// Starts the faults that `message` triggers, and returns when the message may proceed. A fault
    /// drops the message by breaking `link`.
    pub(crate) async fn on_message(self: &Arc<Self>, message: Message<'_>, link: &Link) {
        if self.is_ready() && !self.has_started.load(Ordering::Relaxed) {
            self.start_clock();
        }
        let due = lock(&self.schedule).on_message(message);
        let mut origin = Origin {
            link: Some(link.clone()),
            ..Origin::default()
        };
        match message {
            Message::Request(Request::KeepAlive(lease)) => origin.lease = *lease,
            Message::Events(response) => {
                let first = response.events.first().and_then(|it| it.kv.as_ref());
                origin.revision = first.map_or(0, |kv| kv.mod_revision);
            }
            _ => {}
        }
        let holds = due.into_iter().map(|it| self.start(it, origin.clone()));
        futures_util::future::join_all(holds).await;
        if let Message::Request(Request::LeaseGrant) = message {
            self.slow_grant(origin).await;
        }
    }

    /// Holds a lease grant during a [`SlowGrants`] period. The grant that starts the period is
    /// recorded as a delay, so that reports and shrinking account for it.
    async fn slow_grant(self: &Arc<Self>, origin: Origin) {
        let delay = lock(&self.grants).delay(self.state.now());
        if delay < SlowGrants::DELAY {
            return tokio::time::sleep(delay).await;
        }
        let is_grant = |call: &&Call| call.request == Request::LeaseGrant;
        let occurrence = self.state.trace().calls.iter().filter(is_grant).count();
        let trigger = Trigger::after(Traffic::LeaseGrant, occurrence as u64);
        let armed = Armed::new(Fault::new(Kind::Delay, trigger, delay), self.lease_expiry);
        let _ = self.start(armed, origin).await;
    }

    /// Adds a fault from the HTTP API, whose trigger counts from now. If it starts immediately,
    /// returns when it is in effect.
    pub(crate) async fn add(self: &Arc<Self>, fault: Fault) -> Result<(), String> {
        match fault.trigger {
            Trigger::At(Duration::ZERO) => {
                let index = self.state.trace().faults.len();
                let _ = self.start(Armed::new(fault, None), Origin::default()).await;
                let error = self.state.trace().faults[index].error.clone();
                return error.map_or(Ok(()), Err);
            }
            Trigger::At(delay) => self.start_after(delay, Armed::new(fault, None)),
            _ if !fault.since.is_zero() => self.start_after(fault.since, Armed::new(fault, None)),
            _ => lock(&self.schedule).arm(fault, None),
        }
        Ok(())
    }

    /// Counts one more fault from the HTTP API, and returns the total.
    pub(crate) fn count_added(&self) -> usize {
        self.added.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the faults that wait for a message.
    pub(crate) fn armed(&self) -> Vec<Armed> {
        lock(&self.schedule).armed().to_vec()
    }

    pub(crate) fn is_ready(&self) -> bool {
        !self.plan.awaits_readiness || self.has_started.load(Ordering::Relaxed)
    }

    /// Starts a plan that awaits readiness.
    pub(crate) fn set_ready(self: &Arc<Self>) {
        if !self.planned.is_cancelled() {
            lock(&self.schedule).arm_plan(&self.plan.faults);
        }
        self.start_clock();
    }

    /// Discards the faults that have not started, and tells the active ones to end.
    pub(crate) fn stop(&self) {
        *lock(&self.schedule) = Schedule::default();
        *lock(&self.grants) = SlowGrants::default();
        self.planned.cancel();
        std::mem::take(&mut *lock(&self.requested)).cancel();
    }

    /// Stops the faults, and waits until the active ones have ended.
    pub(crate) async fn heal(&self) {
        self.stop();
        let is_active = |fault: &Injection| fault.ended.is_none();
        while self.state.trace().faults.iter().any(is_active) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the timers of the plan.
    fn start_clock(self: &Arc<Self>) {
        self.has_started.store(true, Ordering::Relaxed);
        if self
            .lease_expiry
            .is_some_and(|it| self.plan.faults[it].since.is_zero())
        {
            lock(&self.grants).arm();
        }
        let timed = lock(&self.schedule).take_timed();
        for (delay, armed) in timed {
            self.start_after(delay, armed);
        }
        let this = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(this.plan.safety).await;
            lock(&this.schedule).discard_planned();
            this.planned.cancel();
        });
    }

    fn healing(&self, armed: &Armed) -> CancellationToken {
        match armed.planned {
            Some(_) => self.planned.clone(),
            None => lock(&self.requested).clone(),
        }
    }

    /// After `delay`, starts a timed fault, or lets another fault count its messages.
    fn start_after(self: &Arc<Self>, delay: Duration, armed: Armed) {
        let (this, healing) = (self.clone(), self.healing(&armed));
        tokio::spawn(healing.run_until_cancelled_owned(async move {
            tokio::time::sleep(delay).await;
            match armed.fault.trigger {
                Trigger::At(_) => drop(this.start(armed, Origin::default())),
                _ => lock(&this.schedule).arm(armed.fault, armed.planned),
            }
        }));
    }

    /// Runs a fault in its own task, so that it ends properly even if the client gives up. The
    /// returned future completes when the triggering message may proceed.
    fn start(self: &Arc<Self>, armed: Armed, origin: Origin) -> oneshot::Receiver<()> {
        let (hold, released) = oneshot::channel();
        let index = {
            let mut trace = self.state.trace();
            let last_used = trace.calls.last().map_or(0, |call| call.member);
            trace.faults.push(Injection {
                fault: armed.fault.clone(),
                planned: armed.planned,
                member: origin.link.as_ref().map_or(last_used, |link| link.member),
                connection: origin.link.as_ref().and_then(|link| link.index),
                began: self.state.now(),
                ended: None,
                revoked: None,
                error: None,
            });
            trace.faults.len() - 1
        };
        let mut active = Active {
            healing: self.healing(&armed),
            fault: armed.fault,
            origin,
            hold: Some(hold),
        };
        let this = self.clone();
        tokio::spawn(async move {
            let result = this.inject(index, &mut active).await;
            let injection = &mut this.state.trace().faults[index];
            (injection.ended, injection.error) = (Some(this.state.now()), result.err());
        });
        released
    }

    async fn inject(&self, index: usize, active: &mut Active) -> Result<(), String> {
        let (state, cluster) = (&self.state, &self.cluster);
        let member = match active.fault.node {
            Node::Member(member) => member,
            Node::Leader => cluster.leader().await?.0,
            Node::Follower => (cluster.leader().await?.0 + 1) % MEMBERS,
            _ => state.trace().faults[index].member,
        };
        state.trace().faults[index].member = member;
        match active.fault.kind {
            Kind::Delay => active.wait().await,
            Kind::LostRequest | Kind::LostResponse => {
                active.wait().await;
                active.break_link();
            }
            Kind::WatchReset => {
                active.wait().await;
                let compacted = self.compact_past_event(active).await;
                active.break_link();
                compacted?;
            }
            Kind::WatchStall => {
                let ((), compacted) = tokio::join!(active.wait(), self.compact_past_event(active));
                compacted?;
            }
            Kind::Compact => cluster.compact().await?,
            Kind::LeaseExpiry => self.take_lease(index, active).await?,
            Kind::LeaseRevoke => self.revoke_lease(index, active).await?,
            Kind::Crash => {
                cluster.kill(member);
                active.release_and_wait().await;
                cluster.launch(member).await?;
            }
            Kind::Transfer => {
                let (leader, _) = cluster.leader().await?;
                cluster.move_leader((leader + 1) % MEMBERS).await?;
            }
            Kind::Partition => {
                let _blocking = state.block(Block::Peers(member));
                active.release_and_wait().await;
            }
            Kind::Blackhole => {
                let _blocking = state.block(Block::Clients(member));
                active.release_and_wait().await;
            }
            Kind::Reset => state.break_links(member),
            Kind::TokenExpiry => cluster.expire_tokens().await?,
            Kind::NoSpace => {
                let id = cluster.leader().await?.1.leader;
                cluster.set_no_space(id, true).await?;
                active.release_and_wait().await;
                cluster.set_no_space(id, false).await?;
            }
            Kind::Overload => {
                let _blocking = state.block(Block::Peers(member));
                let _rejecting = state.block(Block::Admission(member));
                active.release_and_wait().await;
            }
            Kind::Restore => {
                require_binary(&self.restore_tool)?;
                let backup = cluster.back_up().await?;
                active.release_and_wait().await;
                cluster.restore(&self.restore_tool, backup.path()).await?;
            }
            kind => return Err(format!("{kind} is not supported")),
        }
        Ok(())
    }

    /// If the fault asks for it, compacts away the watch event that triggered the fault.
    async fn compact_past_event(&self, active: &Active) -> Result<(), String> {
        if !active.fault.compact {
            return Ok(());
        }
        let next_revision = async {
            while self.state.trace().head.number <= active.origin.revision {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(NEXT_REVISION_TIMEOUT, next_revision).await;
        self.cluster.compact().await
    }

    /// Lets a lease expire, or revokes it if a planned fault would have to wait too long for that.
    async fn take_lease(&self, index: usize, active: &mut Active) -> Result<(), String> {
        let is_planned = self.state.trace().faults[index].planned.is_some();
        let ttl = self.cluster.time_to_live(active.origin.lease).await?;
        if !is_planned || ttl <= self.plan.expiry_wait_max.as_secs() as i64 {
            return self.expire_lease(active).await;
        }
        // The keep-alive is held meanwhile, so its response reports the loss.
        active
            .healing
            .run_until_cancelled(tokio::time::sleep(REVOKE_DELAY))
            .await;
        self.revoke_lease(index, active).await
    }

    async fn revoke_lease(&self, index: usize, active: &Active) -> Result<(), String> {
        self.state.trace().faults[index].revoked = Some(active.origin.lease);
        self.cluster.revoke(active.origin.lease).await
    }

    /// Delays all keep-alives until a lease has expired. Writes are delayed during its last moments
    /// too, as if the client had paused between checking its lease and writing.
    async fn expire_lease(&self, active: &mut Active) -> Result<(), String> {
        let _keep_alives = self.state.block(Block::KeepAlives);
        active.hold = None;
        let (mut lease, mut last_second, mut _writes) = (active.origin.lease, None, None);
        while !active.healing.is_cancelled() {
            let ttl = self.cluster.time_to_live(lease).await?;
            if ttl < 0 {
                if !self.state.trace().is_revoked(lease) {
                    lock(&self.grants).arm();
                    return Ok(());
                }
                // The client gave the lease up first, so wait for its next one.
                lease = self.state.trace().last_lease().unwrap_or(lease);
            }
            // A new leader extends all leases, so the last second can start more than once.
            last_second = (ttl == 0).then(|| last_second.unwrap_or_else(Instant::now));
            let is_ending = last_second.is_some_and(|it| it.elapsed() >= WRITES_BLOCKED_AFTER);
            _writes = is_ending.then(|| self.state.block(Block::Writes));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err("the faults stopped before a lease expired".to_owned())
    }
}

impl Active {
    /// Waits for the fault's duration.
    async fn wait(&self) {
        let sleep = tokio::time::sleep(self.fault.duration);
        self.healing.run_until_cancelled(sleep).await;
    }

    async fn release_and_wait(&mut self) {
        self.hold = None;
        self.wait().await;
    }

    fn break_link(&self) {
        if let Some(link) = &self.origin.link {
            link.broken.cancel();
        }
    }
}
