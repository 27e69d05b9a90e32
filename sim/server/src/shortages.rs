//! Compares the size of the data with the quotas and volumes.

use std::time::Duration;

use quorate_sim::engine::check::client::{Condition, Failure, Scope};

use crate::contract::{COMPACTION_DELAY, Caller, require};
use crate::features::{NOISY_PREFIX, Route};
use crate::world::{self, FAILOVER, World};

/// The size of the largest request of a run that has a quota or a small volume.
const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// The size of one of the noisy client's writes.
const NOISY_BYTES_MAX: u64 = 700;
/// A full prefix still accepts the deletion of the noisy client's eight keys.
const TOMBSTONE_BYTES: u64 = 8 * 50;

/// Returns whether the volumes are smaller than the manual asks for: three times the data, plus the
/// WAL and the reserve.
pub(crate) fn is_volume_short(world: &World) -> bool {
    let needed =
        3 * world.storage.data_bytes() + 2 * world.options.tuning.segment_bytes + (32 << 10);
    world.features.volume_bytes.is_some_and(|it| it < needed)
}

/// Reports the limits that the data has reached.
pub(crate) fn report(world: &mut World) {
    if is_volume_short(world) {
        world.hold(Condition::FullVolume, Scope::Cluster, Duration::ZERO);
    }
    let (storage, features) = (&world.storage, &world.features);
    let is_reached = |quota: Option<u64>, bytes| quota.is_some_and(|it| it <= bytes);
    let is_full = is_reached(
        features.quota_bytes,
        storage.data_bytes() + REQUEST_BYTES_MAX,
    );
    let is_over_quota = is_full || storage.is_over_quota && storage.has_alarm();
    if is_reached(
        features.prefix_quota_bytes,
        storage.bytes[1].max(storage.peaks[1]),
    ) {
        world.hold(
            Condition::Quota,
            Scope::Client(storage.noisy_client),
            Duration::ZERO,
        );
    }
    if is_over_quota {
        world.hold(Condition::Quota, Scope::Cluster, Duration::ZERO);
    }
    let during = world.calm_at.as_nanos() as u64..=world.now_ns();
    world.storage.is_over_quota = world
        .contract
        .held(Condition::Quota, Scope::Cluster, during);
}

/// Checks that a NOSPACE alarm has a cause, and that the noisy client stays within its quota.
pub(crate) fn check() {
    let cause = |client, failure, within| {
        let caller = Caller::new(client, Route::All);
        world::with(|it| caller.cause(it, failure, it.now().saturating_sub(within)))
    };
    if world::with(|it| it.storage.has_alarm()) {
        let is_short = world::with(|it| it.members.iter().any(|it| it.memory_pressure > 0));
        let property = if is_short {
            "memory.released"
        } else {
            "quota.space"
        };
        let is_explained = cause(0, Failure::NoSpace, COMPACTION_DELAY).is_some();
        world::expect(property, is_explained, || {
            "NOSPACE is raised, although the data fits the quota, the volumes and the memory".into()
        });
    }
    let [_, used] = world::with(|it| std::mem::take(&mut it.storage.peaks));
    let (quota, members, client) = world::with(|it| {
        (
            it.features.prefix_quota_bytes,
            it.members.len(),
            it.storage.noisy_client,
        )
    });
    // The last write through each member can exceed the quota, as can those through one that lags.
    let margin = members as u64 * NOISY_BYTES_MAX + TOMBSTONE_BYTES;
    if let Some(quota) = quota.filter(|it| used > it + margin) {
        require(
            "quota.refused",
            cause(client, Failure::Unavailable, FAILOVER),
            || {
                format!(
                    "the keys under {NOISY_PREFIX} grew to {used} bytes, with a quota of {quota}"
                )
            },
        );
    }
}
