//! Tests the empty `db` file that a member has before its first checkpoint.

use quorate_core::files::checkpoint::{self, DATABASE, DIRECTORY, Freshness};
use quorate_core::files::wal::{self, Metadata};
use quorate_core::machine::replica::{Opened, open};
use quorate_core::maintenance::repair::rejoin::cause_of_opened;
use quorate_core::primitives::disk::Disk as _;
use quorate_core::primitives::repair::Cause;
use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::testing::{Loss, TestDisk};

use super::cluster::Cluster;

fn options() -> wal::Options {
    wal::Options {
        segment_bytes: 2048,
        ..wal::Options::default()
    }
}

fn boot(disk: &TestDisk) -> Result<(), Box<dyn std::error::Error>> {
    if let Opened::Empty(empty) = open(disk.clone(), options())? {
        let (member, cluster) = (MemberId(1), ClusterId(7));
        empty
            .with_placeholder()?
            .begin(Metadata { member, cluster })?;
    }
    Ok(())
}

fn has_database(disk: &TestDisk) -> bool {
    disk.list(DIRECTORY).unwrap().contains(&"db".to_owned())
}

#[test]
fn a_power_loss_at_any_step_of_the_first_boot_leaves_a_new_member_and_no_wal_without_db() {
    for step in 0.. {
        let disk = TestDisk::default();
        disk.fail_from(Some(step));
        let is_finished = boot(&disk).is_ok();
        for loss in Loss::ALL {
            let survivor = disk.after_loss(loss);
            let opened = open(survivor.clone(), options()).unwrap();
            assert_eq!(cause_of_opened(&opened), Some(Cause::Missing), "{step}");
            drop(opened);
            // This creates nothing if the WAL has survived.
            boot(&survivor).unwrap();
            assert!(has_database(&survivor), "{step} {loss:?}");
        }
        if is_finished {
            return assert!(step > 10, "{step} steps");
        }
    }
}

#[test]
fn the_placeholder_is_not_complete_and_never_replaces_a_checkpoint() {
    let disk = TestDisk::default();
    boot(&disk).unwrap();
    let freshness = checkpoint::freshness(disk.bytes(DATABASE).into());
    assert_eq!(freshness.unwrap(), Freshness::Unknown);

    let mut cluster = Cluster::with_config(1, |it| it.keeps_storage_version_current = true);
    cluster.run_until("a checkpoint", |it| it.status(1).storage_version.is_some());
    let disk = &mut cluster.disk(1).files;
    let before = disk.bytes(DATABASE);
    checkpoint::create_placeholder(disk).unwrap();
    assert!(disk.bytes(DATABASE) == before);
    assert!(!checkpoint::is_placeholder(&before.into()));
}
