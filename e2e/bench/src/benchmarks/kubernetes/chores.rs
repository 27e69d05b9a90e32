//! The steps of each chore. All waits go through [`Trial`], which enforces the phase's timeout.

use std::time::Duration;

use quorate_sim_real::fault::{Fault, MemberFault};
use quorate_sim_real::operator;
use quorate_testkit::Signal;

use super::figures::Phase;
use super::trial::{Stop, Trial};
use super::verdict;

const SLOW_FSYNC: Duration = Duration::from_millis(20);

impl Trial<'_> {
    /// Creates all objects, waits until every member has applied them, and starts the load.
    pub(super) async fn fill(&mut self) -> Result<(), Stop> {
        self.task("fill").await?;
        for url in self.cluster.client_urls() {
            self.retry(async || operator::read(&url).await).await?;
        }
        self.task("start").await
    }

    /// Runs a chore as its own phase. The next chore is due after `interval`.
    pub(super) async fn chore(&mut self, phase: Phase, interval: Duration) -> Result<(), Stop> {
        let planned = match phase {
            Phase::SlowDisk => interval / 2,
            Phase::Overload => Duration::from_secs(self.options.overload_seconds.into()),
            _ => Duration::ZERO,
        };
        let work = async |trial: &mut Self| match phase {
            Phase::List => trial.task("list").await,
            Phase::Snapshot => trial.task("snapshot").await,
            Phase::Restart => trial.restart().await,
            Phase::Replace => trial.replace().await,
            Phase::SlowDisk => trial.delay_fsyncs(planned).await,
            Phase::Overload => trial.overload(planned).await,
            Phase::Fill | Phase::Steady | Phase::Recovery => unreachable!("not a chore"),
        };
        self.phase(phase, planned, work).await?;
        if phase == Phase::Overload {
            self.phase(Phase::Recovery, Duration::ZERO, async |it| {
                it.recover().await
            })
            .await?;
        }
        Ok(())
    }

    async fn restart(&mut self) -> Result<(), Stop> {
        let pauses_writes = !self.options.tolerates_a_failure();
        if pauses_writes {
            self.task("drain").await?;
        }
        let index = self.take_member_out().await?;
        self.cluster[index].signal(Signal::TERM);
        while self.cluster[index].exit_status().is_none() {
            self.tick().await?;
        }
        self.cluster[index].kill();
        self.cluster[index].try_launch().map_err(Stop::Broken)?;
        self.member_in_maintenance = None;
        self.task(&format!("rejoin {index}")).await?;
        if pauses_writes {
            self.task("share 1").await?;
        }
        Ok(())
    }

    /// The new member has the name and addresses of the old one, so its API server reconnects.
    async fn replace(&mut self) -> Result<(), Stop> {
        let index = self.take_member_out().await?;
        let member = &self.cluster[index];
        let (name, peer_url) = (member.name.clone(), member.peer_url.clone());
        let mut others = self.cluster.client_urls();
        others.remove(index);

        let old_id = self
            .retry(async || operator::member_id(&others, &name).await)
            .await?;
        self.retry(async || operator::remove(&others, old_id).await)
            .await?;
        self.cluster[index].wipe().map_err(Stop::Broken)?;
        let (id, listed) = self
            .retry(async || operator::add_learner(&others, &peer_url).await)
            .await?;
        // A joining member exits if the peer that it contacts has not applied the addition.
        for url in &others {
            self.retry(async || operator::read(url).await).await?;
        }
        let initial_cluster = operator::initial_cluster(&listed, id, &name);
        self.cluster
            .join(index, initial_cluster)
            .map_err(Stop::Broken)?;
        self.member_in_maintenance = None;

        // Promotion is retried rapidly, which would add load for as long as the learner lags.
        let learner = self.cluster[index].client_url.clone();
        self.retry(async || check_caught_up(&learner, &others[0]).await)
            .await?;
        self.retry(async || operator::promote(&others, id).await)
            .await?;
        self.task(&format!("rejoin {index}")).await
    }

    /// Takes the API servers of a follower or the only member out of service. Returns its index.
    async fn take_member_out(&mut self) -> Result<usize, Stop> {
        let last = self.cluster.len() - 1;
        let url = self.cluster[last].client_url.clone();
        let status = self.retry(async || operator::status(&url).await).await?;
        let is_leader = status
            .header
            .is_some_and(|it| it.member_id == status.leader);
        let index = last.saturating_sub(is_leader.into());
        self.task(&format!("leave {index}")).await?;
        self.member_in_maintenance = Some(index);
        Ok(index)
    }

    async fn delay_fsyncs(&mut self, duration: Duration) -> Result<(), Stop> {
        let fault = |index| Fault::Member(index, MemberFault::SlowFsync(SLOW_FSYNC));
        let faults: Vec<_> = (0..self.cluster.len()).map(fault).collect();
        for fault in &faults {
            self.cluster.inject(fault).map_err(Stop::Broken)?;
        }
        self.cluster
            .wait_until_injected()
            .await
            .map_err(Stop::Broken)?;
        self.sleep(duration).await?;
        faults
            .iter()
            .try_for_each(|it| self.cluster.undo(it))
            .map_err(Stop::Broken)
    }

    async fn overload(&mut self, duration: Duration) -> Result<(), Stop> {
        let factor = self.options.overload.expect("the phase needs --overload");
        self.task(&format!("share {factor}")).await?;
        self.sleep(duration).await
    }

    async fn recover(&mut self) -> Result<(), Stop> {
        let overload_end = self.meter.elapsed().as_secs_f64();
        self.task("share 1").await?;
        while self.outcome.recovery_seconds.is_none() {
            self.tick().await?;
            self.outcome.recovery_seconds =
                verdict::recovery_seconds(&self.meter.timeline, overload_end);
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, or the trial ends.
    async fn retry<T>(&mut self, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, Stop> {
        loop {
            let error = match self.sample_during(attempt()).await? {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };
            self.tick().await.map_err(|stop| match stop {
                Stop::Failed(reason) => format!("{reason} (last attempt: {error})").into(),
                broken @ Stop::Broken(_) => broken,
            })?;
        }
    }
}

/// Succeeds if the learner is at most about half a second behind the voter.
async fn check_caught_up(learner: &str, voter: &str) -> Result<(), String> {
    let target = operator::status(voter).await?.raft_applied_index;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let applied = operator::status(learner).await?.raft_applied_index;
    if applied < target {
        return Err(format!(
            "the learner has applied {applied} of {target} entries"
        ));
    }
    Ok(())
}
