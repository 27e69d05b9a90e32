//! Chooses the cluster and the timeline to read. If the choice is not certain, it lists the
//! candidates for the operator instead.

use quorate_backup::{Inventory, Plan, RestoreError, RestorePoint, Summary};
use quorate_etcd_cli::cobra::Arguments;
use quorate_etcd_cli::table::draw;

use super::identity::is_same_family;
use super::rebuild::rebuild;
use super::{BackupSource, count_keys, coverage, encryption, named_timeline};
use crate::failure::Failure;

const COLUMNS: [&str; 6] = ["CLUSTER", "TIMELINE", "FROM", "TO", "REVISIONS", "KEYS"];

impl BackupSource {
    /// Returns the cluster that `--cluster` names, or else the only one that is still current.
    pub(super) fn cluster(&self, arguments: &Arguments) -> Result<&Inventory, Failure> {
        let id = arguments.text("cluster");
        let ids = self.clusters.iter().map(|it| format!("{:x}", it.cluster()));
        let ids = ids.collect::<Vec<_>>().join(", ");
        if !id.is_empty() {
            let parsed = u64::from_str_radix(id, 16).ok();
            let found = self.clusters.iter().find(|it| Some(it.cluster()) == parsed);
            return found.ok_or_else(|| {
                Failure::general(format!(
                    "--cluster {id}: no backups of this cluster; found backups of {ids}"
                ))
            });
        }
        if let Some(name) = named_timeline(arguments) {
            let has_it = |it: &&Inventory| it.timelines().iter().any(|it| it.name() == name);
            if let Some(cluster) = self.clusters.iter().find(has_it) {
                return Ok(cluster);
            }
        }
        let current = self.clusters.iter().find(|candidate| {
            let others = self.clusters.iter();
            let mut others = others.filter(|it| it.cluster() != candidate.cluster());
            others.all(|other| has_replaced(candidate, other))
        });
        let current = current.ok_or_else(|| {
            Failure::general(format!(
                "the backup target holds several clusters; choose one with --cluster: {ids}"
            ))
        })?;
        encryption::check_is_newest_cluster(&self.storage, current)?;
        Ok(current)
    }

    /// Selects the cluster, and the objects that a restore of `point` needs.
    pub(super) async fn plan(
        &self,
        point: RestorePoint,
        arguments: &Arguments,
    ) -> Result<(&Inventory, Plan), Failure> {
        let is_named = !arguments.text("cluster").is_empty();
        let has_others = !is_named && self.clusters.len() > 1;
        let cluster = match self.cluster(arguments) {
            Err(failure) if has_others => return Err(self.list(failure, &self.clusters).await),
            result => result?,
        };
        let mut plan = match cluster.plan(point, named_timeline(arguments)) {
            Ok(plan) => plan,
            Err(error @ (RestoreError::Unrelated | RestoreError::Rivals(..))) => {
                let candidates = std::slice::from_ref(cluster);
                return Err(self.list(Failure::general(error), candidates).await);
            }
            Err(error @ RestoreError::NoRecipe(_)) if has_others => {
                return Err(Failure::general(format!(
                    "{error}; for a state from before the last restore, pass --cluster with an \
                     earlier ID from `quorateutl backup list`"
                )));
            }
            Err(error) => return Err(Failure::general(error)),
        };
        encryption::warn_of_unencrypted(&mut plan, arguments);
        Ok((cluster, plan))
    }

    /// Returns a running cluster that `backup restore` created in place of `cluster`, with the
    /// revision of its oldest snapshot.
    pub(super) fn running_successor(&self, cluster: &Inventory) -> Option<(u64, i64)> {
        self.clusters.iter().find_map(|it| {
            let (revision, _) = it.timelines().iter().find_map(Summary::earliest)?;
            let is_running = !it.timelines().iter().all(coverage::has_stopped);
            (is_running && has_replaced(it, cluster)).then_some((it.cluster(), revision))
        })
    }

    /// Adds a table of the timelines of `clusters` to `failure`.
    async fn list(&self, failure: Failure, clusters: &[Inventory]) -> Failure {
        let mut rows = Vec::new();
        for cluster in clusters {
            for timeline in cluster.timelines() {
                let (Some(first), Some(last)) = (timeline.earliest(), timeline.latest()) else {
                    continue;
                };
                let keys = self.count_last_keys(cluster, timeline).await;
                rows.push(vec![
                    format!("{:x}", cluster.cluster()),
                    timeline.name().to_owned(),
                    first.1.to_string(),
                    last.1.to_string(),
                    format!("{} - {}", first.0, last.0),
                    keys.map_or("unreadable".to_owned(), |it| it.to_string()),
                ]);
            }
        }
        let table = draw(&COLUMNS, &rows);
        Failure::general(format!("{}\n{}", failure.message, table.trim_end()))
    }

    /// Counts the keys in the last state of `timeline`, which takes as long as restoring it.
    async fn count_last_keys(&self, cluster: &Inventory, timeline: &Summary) -> Option<i64> {
        let plan = cluster.plan(RestorePoint::Newest, Some(timeline.name()));
        let rebuilt = rebuild(&self.storage, plan.ok()?, &std::env::temp_dir()).await;
        count_keys(&rebuilt.ok()?.replay).ok()
    }
}

/// Returns whether `backup restore` created `newer` in place of `older`, which has not run since.
fn has_replaced(newer: &Inventory, older: &Inventory) -> bool {
    let is_after_older = |first: &Summary| {
        let revision = first.earliest().map_or(0, |it| it.0);
        let mut ends = older.timelines().iter().filter_map(Summary::latest);
        ends.all(|end| end.0 <= revision && end.1 < first.started())
    };
    let first = newer.timelines().iter().find(|it| it.earliest().is_some());
    is_same_family(newer.cluster(), older.cluster()) && first.is_some_and(is_after_older)
}
