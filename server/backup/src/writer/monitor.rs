//! Checks the backup target from this member's side, whether it leads or not.
//!
//! A leader cannot tell that its target is a local directory in place of a share, and a leader that
//! runs etcd reports nothing. A follower therefore watches for the leader's heartbeats in its own
//! target. Every member also writes a [`Marker`] there.

use std::time::Duration;

use super::rotation::Rotation;
use super::session::HEARTBEAT_INTERVAL;
use super::{Action, Context, Notice, Outcome, RETRY_INTERVAL, unexpected};
use crate::catalog::cluster_path;
use crate::head::Heads;
use crate::marker::Marker;
use crate::timestamps::Observation;

/// A heartbeat is overdue after two of the leader's intervals, and a follower reads it up to one
/// interval later. A fourth allows for an election.
const HEARTBEAT_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(4);

/// A member whose linearizable reads have failed for this long has no working leader. Other alerts
/// cover that, so the time does not count against the backup.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

const MARKER_INTERVAL: Duration = Duration::from_secs(30);

/// One failed write can be the version limit of a bucket, which the next generation avoids.
const WRITE_FAILURES_MIN: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Monitor {
    step: Step,
    read_at: Duration,
    write_at: Duration,
    term: u64,
    confirmed_at: Option<Duration>,
    /// The writer and the heartbeat of the newest head of the current term.
    heartbeat: Option<(u64, i64)>,
    /// The time at which `heartbeat` last changed, moved forward by the time without a leader.
    heartbeat_seen_at: Duration,
    write_failures: u32,
    generation: u64,
    rotation: Rotation,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    ReadHeads,
    WriteMarker,
    ListMarkers,
    RemoveMarkers(Vec<String>),
}

impl Monitor {
    pub(super) fn observe(&mut self, observation: &Observation) {
        let now = observation.after.monotonic;
        self.term = observation.term;
        if observation.is_confirmed {
            let gap = now.saturating_sub(self.confirmed_at.replace(now).unwrap_or_default());
            if gap > CONFIRM_TIMEOUT {
                self.heartbeat_seen_at = now.min(self.heartbeat_seen_at + gap);
            }
        }
        if observation.leader_term.is_some() {
            self.heartbeat_seen_at = now;
        }
    }

    /// Returns the time since which a working leader has written nothing to this member's target.
    pub(super) fn behind_since(&self, now: Duration) -> Option<Duration> {
        let is_overdue = now > self.heartbeat_seen_at + HEARTBEAT_TIMEOUT;
        (is_overdue && self.has_leader(now)).then_some(self.heartbeat_seen_at)
    }

    pub(super) fn is_unwritable(&self) -> bool {
        self.write_failures >= WRITE_FAILURES_MIN
    }

    fn has_leader(&self, now: Duration) -> bool {
        let is_recent = |at| now <= at + CONFIRM_TIMEOUT;
        self.confirmed_at.is_some_and(is_recent)
    }

    pub(super) fn poll(&mut self, context: &Context) -> Option<Action> {
        let now = context.now.monotonic;
        if matches!(self.step, Step::Idle) && self.has_leader(now) && context.stop_at.is_none() {
            if now >= self.write_at {
                self.step = Step::WriteMarker;
            } else if now >= self.read_at && context.term.is_none() {
                self.step = Step::ReadHeads;
            }
        }
        Some(match &self.step {
            Step::Idle => return None,
            Step::ReadHeads => Action::ReadHeads,
            Step::WriteMarker => Action::Put(self.marker(context).path, "\n".into()),
            Step::ListMarkers => Action::ListMarkers,
            Step::RemoveMarkers(paths) => Action::Remove(paths.clone()),
        })
    }

    pub(super) fn complete(&mut self, context: &mut Context, result: Result<Outcome, String>) {
        let now = context.now.monotonic;
        match (std::mem::take(&mut self.step), result) {
            (Step::ReadHeads, result) => {
                self.read_at = now + HEARTBEAT_INTERVAL;
                match result {
                    Ok(Outcome::Heads(heads)) => self.on_heads(&heads, now),
                    Ok(outcome) => unexpected(&outcome),
                    Err(error) => context.notices.push(Notice::CheckFailed(error)),
                }
            }
            (Step::WriteMarker, Ok(_)) => {
                self.write_at = now + MARKER_INTERVAL;
                self.write_failures = 0;
                self.rotation.on_stored();
                self.step = Step::ListMarkers;
            }
            (Step::WriteMarker, Err(error)) => {
                self.write_at = now + RETRY_INTERVAL;
                self.write_failures = self.write_failures.saturating_add(1);
                self.generation += u64::from(self.rotation.on_failed());
                context.notices.push(Notice::CheckFailed(error));
            }
            (Step::ListMarkers, Ok(Outcome::Markers(markers))) => self.on_markers(context, markers),
            (Step::ListMarkers, Err(error)) => context.notices.push(Notice::CheckFailed(error)),
            // A bucket may forbid deletions. The leader reports that when retention needs them.
            (Step::RemoveMarkers(_), _) => {}
            (step, result) => panic!("the driver returned {result:?} in {step:?}"),
        }
    }

    fn marker(&self, context: &Context) -> Marker {
        let settings = &context.settings;
        let retention = settings.retention.unwrap_or(Duration::MAX);
        Marker::new(
            &cluster_path(settings.cluster),
            settings.member,
            retention,
            self.generation,
        )
    }

    /// Heartbeats are compared only with each other, so clock skew has no effect.
    fn on_heads(&mut self, heads: &Heads, now: Duration) {
        let current = heads.valid.iter().filter(|head| head.term == self.term);
        let newest = current.max_by_key(|head| head.heartbeat);
        let heartbeat = newest.map(|head| (head.process(), head.heartbeat));
        if heartbeat.is_some() && heartbeat != self.heartbeat {
            self.heartbeat = heartbeat;
            self.heartbeat_seen_at = now;
        }
    }

    /// Deletes this member's earlier markers, which may state another retention period.
    fn on_markers(&mut self, context: &Context, mut markers: Vec<Marker>) {
        let current = self.marker(context);
        markers.retain(|it| it.member == current.member);
        self.generation += u64::from(self.rotation.on_listed(markers.len()));
        let paths = markers.into_iter().map(|it| it.path);
        let earlier: Vec<_> = paths.filter(|path| *path != current.path).collect();
        if !earlier.is_empty() {
            self.step = Step::RemoveMarkers(earlier);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::Head;
    use crate::{ClockReading, Moment};

    const TERM: u64 = 3;

    /// Runs a follower for `seconds`, and returns the lag that it reports at each of them.
    fn lags(seconds: u64, has_leader: fn(u64) -> bool, head: fn(u64) -> (u64, i64)) -> Vec<u64> {
        let (mut monitor, mut context) = (Monitor::default(), Context::default());
        let lag_at = |second| {
            let now = Duration::from_secs(second);
            context.now = ClockReading::new(Moment(0), now);
            monitor.observe(&Observation {
                after: context.now,
                is_confirmed: has_leader(second),
                term: TERM,
                ..Observation::default()
            });
            while let Some(action) = monitor.poll(&context) {
                let (term, heartbeat) = head(second);
                let outcome = match action {
                    Action::ReadHeads => Outcome::Heads(Heads {
                        valid: vec![Head {
                            term,
                            heartbeat,
                            ..Head::default()
                        }],
                        ..Heads::default()
                    }),
                    Action::ListMarkers => Outcome::Markers(Vec::new()),
                    _ => Outcome::Done,
                };
                monitor.complete(&mut context, Ok(outcome));
            }
            (now - monitor.behind_since(now).unwrap_or(now)).as_secs()
        };
        (0..seconds).map(lag_at).collect()
    }

    #[test]
    fn a_follower_reports_the_time_since_the_leaders_last_heartbeat() {
        let lags = lags(101, |_| true, |second| (TERM, second.min(60) as i64));
        assert_eq!(lags[..=80], [0; 81]);
        assert_eq!(lags[100], 40);
    }

    #[test]
    fn heartbeats_of_another_term_do_not_count() {
        let lags = lags(41, |_| true, |second| (TERM - 1, second as i64));
        assert_eq!(lags[40], 40);
    }

    #[test]
    fn time_without_a_leader_is_not_a_backup_lag() {
        let has_leader = |second| !(30..300).contains(&second);
        let head = |second| match second {
            30..305 => (TERM, 30),
            _ => (TERM, second as i64),
        };
        assert_eq!(lags(400, has_leader, head), [0; 400]);
    }
}
