//! Tests how long the WAL stays after a checkpoint.

use std::time::Duration;

use quorate_core::protocol::interface::{PurgeDelay, Request};

use crate::cluster::Cluster;

const DELAY: PurgeDelay = PurgeDelay {
    time: Duration::from_secs(20),
    bytes: 200_000,
};

/// Returns a member with two checkpoints, whose WAL is still complete.
fn checkpointed() -> Cluster {
    let mut cluster = Cluster::with_config(1, |it| it.purge_delay = DELAY);
    cluster.volumes = [(1, 1 << 30)].into();
    for _ in 0..2 {
        cluster.put_keys(10, &"v".repeat(4000));
        cluster.checkpoint(1);
    }
    cluster.run_for(DELAY.time / 2);
    assert!(!is_purged(&cluster));
    cluster
}

fn is_purged(cluster: &Cluster) -> bool {
    !cluster.disks[&1].entries.contains_key(&1)
}

#[test]
fn the_delay_ends_after_its_time() {
    let mut cluster = checkpointed();
    cluster.run_for(DELAY.time * 3 / 4);
    assert!(is_purged(&cluster));
}

#[test]
fn the_delay_ends_after_its_bytes() {
    let mut cluster = checkpointed();
    cluster.put_keys(50, &"v".repeat(4000));
    assert!(is_purged(&cluster));
}

#[test]
fn the_delay_ends_when_space_is_short() {
    let mut cluster = checkpointed();
    cluster.volumes = [(1, 380_000)].into();
    cluster.run_steps(2);
    assert!(is_purged(&cluster));
}

#[test]
fn the_delay_ends_when_a_checkpoint_fails() {
    let mut cluster = checkpointed();
    cluster.put(1, "key", "value").unwrap();
    cluster.failing_checkpoints = 1;
    cluster.call(1, Request::Checkpoint).unwrap_err();
    assert!(is_purged(&cluster));
}
