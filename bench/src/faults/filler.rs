//! Writes large values to grow the WAL or exhaust the quota, under a key that the history checker
//! ignores.

use crate::faults::recorded::WriteLog;
use crate::fleet::Fleet;
use quorate_sim_real::operator as api;
use quorate_sim_real::retry::until;

/// The size of each value, slightly below etcd's request size limit.
const VALUE_BYTES: usize = 1 << 20;
/// Compacting after this many values keeps the store far below its quota.
const VALUES_PER_COMPACTION: usize = 24;
const KEY: &str = "filler";

/// Writes large values until `is_enough` returns `true`, and compacts the store periodically.
pub(crate) async fn fill_until(
    fleet: &Fleet,
    write_log: &mut WriteLog,
    label: &str,
    is_enough: impl AsyncFn(&Fleet) -> Result<bool, String>,
) -> Result<(), String> {
    let value = vec![b'f'; VALUE_BYTES];
    let mut written = 0;
    repeat_until(label, async || {
        if is_enough(fleet).await? {
            return Ok(true);
        }
        let urls = fleet.urls();
        let revision = until("writing a large value", async || {
            // Spread the writes over all members.
            api::put(&urls[written % urls.len()], KEY, &value).await
        })
        .await?;
        written += 1;
        if written % VALUES_PER_COMPACTION == 0 {
            write_log.wait_for_revision(revision).await?;
            api::compact(&urls, revision).await?;
        }
        Ok(false)
    })
    .await
}

/// Writes large values without compacting, until a write is rejected for exceeding the quota.
pub(crate) async fn fill_quota(fleet: &Fleet) -> Result<(), String> {
    let value = vec![b'f'; VALUE_BYTES];
    let urls = fleet.urls();
    repeat_until("filling the quota", async || {
        match api::put(&urls[0], KEY, &value).await {
            Err(error) if error.ends_with("database space exceeded") => Ok(true),
            // Continue after a success or any other error.
            _ => Ok(false),
        }
    })
    .await
}

/// Calls `attempt` until it returns `true`. Fails after a fixed number of attempts.
async fn repeat_until(
    label: &str,
    mut attempt: impl AsyncFnMut() -> Result<bool, String>,
) -> Result<(), String> {
    /// Each attempt writes 1 MiB, so this allows about 2 GiB.
    const VALUES_MAX: usize = 2000;
    for _ in 0..VALUES_MAX {
        if attempt().await? {
            return Ok(());
        }
    }
    Err(format!(
        "{label}: gave up after writing {VALUES_MAX} large values"
    ))
}
