//! Writes large values in order to grow the WAL or exhaust the quota. All values are written to one
//! key, which the consistency checks ignore.

use super::write_log::WriteLog;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::operator as api;
use quorate_testkit::retry::until;

/// The size of each value. It must stay below etcd's request size limit.
const VALUE_BYTES: usize = 1 << 20;
/// Compacting after this many values keeps the store far below its quota.
const VALUES_PER_COMPACTION: usize = 24;
/// The functions below give up after writing this many values, which is about 2 GiB.
const VALUES_MAX: usize = 2000;
pub(super) const KEY: &str = "filler";

/// Writes large values until `is_enough` returns `true`, and compacts the store periodically.
pub(super) async fn fill_until(
    cluster: &Cluster,
    write_log: &mut WriteLog,
    label: &str,
    is_enough: impl AsyncFn(&Cluster) -> Result<bool, String>,
) -> Result<(), String> {
    let value = vec![b'f'; VALUE_BYTES];
    for written in 0..VALUES_MAX {
        if is_enough(cluster).await? {
            return Ok(());
        }
        let urls = cluster.client_urls();
        // Spread the writes over all members.
        let put = async || api::put(&urls[written % urls.len()], KEY, &value).await;
        let revision = until("writing a large value", put).await?;
        if (written + 1) % VALUES_PER_COMPACTION == 0 {
            // Before compacting, wait until the watch that records all writes has reached this
            // revision. Otherwise the compaction could discard events that the watch has not
            // received.
            write_log.writes_until(revision).await?;
            api::compact(&urls, revision).await?;
        }
    }
    Err(gave_up(label))
}

/// Writes large values without compacting, until a write is rejected for exceeding the quota.
pub(super) async fn fill_quota(cluster: &Cluster) -> Result<(), String> {
    let value = vec![b'f'; VALUE_BYTES];
    let urls = cluster.client_urls();
    for _ in 0..VALUES_MAX {
        let result = api::put(&urls[0], KEY, &value).await;
        if result.is_err_and(|error| error.ends_with("database space exceeded")) {
            return Ok(());
        }
    }
    Err(gave_up("filling the quota"))
}

fn gave_up(label: &str) -> String {
    format!("{label}: gave up after writing {VALUES_MAX} large values")
}
