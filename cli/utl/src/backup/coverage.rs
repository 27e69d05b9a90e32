//! Checks that a backup has reached the requested time, and waits for one that is about to.

use std::time::{Duration, Instant};

use quorate_backup::{Inventory, Moment, RestorePoint, Summary};
use quorate_etcd_cli::cobra::Arguments;

use super::{BackupSource, named_timeline, timeline_of};
use crate::changes::note;
use crate::failure::Failure;

/// A healthy backup lags by at most 10 s. The rest allows for a failover and for clock skew.
const LAG_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl BackupSource {
    /// Opens the backup target, and waits until a running backup has reached `point`.
    pub(super) async fn open_at(
        arguments: &Arguments,
        point: RestorePoint,
    ) -> Result<Self, Failure> {
        let mut source = Self::open(arguments).await?;
        let RestorePoint::Moment(time) = point else {
            return Ok(source);
        };
        if source.is_approaching(time, arguments) {
            note(&format!("Waiting for the backup to reach {time}"));
        }
        let started = Instant::now();
        while source.is_approaching(time, arguments) && started.elapsed() < LAG_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
            let clusters = Inventory::load_all(&source.storage).await;
            source.clusters = clusters.map_err(Failure::general)?;
        }
        Ok(source)
    }

    fn is_approaching(&self, time: Moment, arguments: &Arguments) -> bool {
        let Ok(cluster) = self.cluster(arguments) else {
            return false;
        };
        let plan = cluster.plan(RestorePoint::Moment(time), named_timeline(arguments));
        plan.is_ok_and(|plan| {
            let timeline = timeline_of(cluster, &plan);
            !covers(timeline, time) && !has_stopped(timeline) && !cluster.is_superseded(timeline)
        })
    }
}

/// Fails if `timeline` may lack writes from before `point`.
pub(super) fn check(timeline: &Summary, point: RestorePoint) -> Result<(), Failure> {
    match (point, timeline.latest()) {
        (RestorePoint::Moment(time), Some((revision, end))) if !covers(timeline, time) => {
            Err(Failure::general(format!(
                "the backup may lack writes from before {time}; use --time {end} or --revision \
                 {revision} for its last state"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns whether `timeline` ends too long ago for a running backup.
pub(super) fn has_stopped(timeline: &Summary) -> bool {
    let end = timeline.latest().map(|(_, time)| time);
    end.is_none_or(|end| Moment::now().since(end) > LAG_MAX)
}

fn covers(summary: &Summary, time: Moment) -> bool {
    let timeline = &summary.timeline;
    // A later snapshot does not prove that the entries before it were uploaded.
    summary.complete >= Some(time)
        || timeline.segments.iter().any(|it| it.time >= time)
        || timeline.snapshots.iter().any(|it| it.time == time)
}
