//! Restores the automatic backup at the end of a run, and compares it with the reference model.

use std::error::Error;
use std::time::Duration;

use quorate_backup::{Inventory, ObjectStore as _, Restore, RestorePoint, SnapshotVerifier};
use quorate_core::maintenance::offline::Replay;
use quorate_proto::etcdserverpb as pb;
use quorate_server::simulated::BackupTarget;
use quorate_sim::engine::check::{Checked, Violation};
use quorate_sim::oracle::model::Model;
use tokio::time::{Instant, sleep};

use crate::world;

/// The length of the SHA-256 digest at the end of a snapshot.
pub(crate) const DIGEST_BYTES: usize = 32;

/// The time within which the backup of a healthy cluster must contain every write.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn check(model: &Model) -> Checked {
    if world::with(|world| world.features.backup_failure_ppm.is_none()) {
        return Ok(());
    }
    let (deadline, latest) = (Instant::now() + CATCH_UP_TIMEOUT, model.revision());
    loop {
        match restore(latest).await {
            Ok(restored) => break compare(&restored, model, latest)?,
            Err(_) if Instant::now() < deadline => sleep(Duration::from_secs(1)).await,
            Err(error) => {
                let detail = format!(
                    "revision {latest} cannot be restored after all faults healed: {error}"
                );
                return Err(Violation::new("backup.live", detail));
            }
        }
    }
    // An outage can leave a gap in the history, so an older revision need not be restorable.
    let older = world::with(|world| world.work.between(1, latest as u64)) as i64;
    restore(older)
        .await
        .map_or(Ok(()), |restored| compare(&restored, model, older))
}

async fn restore(revision: i64) -> Result<Replay, Box<dyn Error>> {
    let store = BackupTarget::default();
    let inventory = Inventory::load_all(&store)
        .await?
        .pop()
        .ok_or("the target is empty")?;
    let plan = inventory.plan(RestorePoint::Revision(revision), None)?;
    let mut snapshot = store.read(&plan.recipe.snapshot.path).await?;
    let mut verifier = SnapshotVerifier::new(&plan.recipe.snapshot);
    verifier.update(&snapshot);
    verifier.finish()?;
    snapshot.truncate(snapshot.len() - DIGEST_BYTES);
    let first = match plan.recipe.segments.first() {
        Some(segment) => Some(store.read(&segment.path).await?),
        None => None,
    };
    let mut restore = Restore::begin(plan, snapshot.into(), first)?;
    while let Some(segment) = restore.next_segment() {
        restore.apply(store.read(&segment.path).await?)?;
    }
    Ok(restore.finish()?.replay)
}

fn compare(restored: &Replay, model: &Model, revision: i64) -> Checked {
    world::with(|world| world.count("backup.restore"));
    let found = restored.view().range(&all_keys());
    if found.is_ok_and(|it| it.kvs.iter().eq(model.keys_at(revision))) {
        return Ok(());
    }
    let detail =
        format!("the restored keys differ from those of the cluster at revision {revision}");
    Err(Violation::new("backup.restore", detail))
}

pub(crate) fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        serializable: true,
        ..Default::default()
    }
}
