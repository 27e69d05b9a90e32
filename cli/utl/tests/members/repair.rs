//! Tests `salvage`, and how `recover` and restores interact with automatic repair.

use quorate_core::files::checkpoint::DATABASE;
use quorate_core::maintenance::repair::rejoin::Journal;
use quorate_core::primitives::repair::Cause;
use quorate_server::disk::MmapDisk;
use quorate_testkit::{Cluster, Member, assert_contains};

use crate::{quorateutl, restore_member, run_failing, run_ok};

fn value(number: usize) -> String {
    format!("<{number}>").repeat(5000)
}

#[tokio::test]
async fn salvage_combines_damaged_members_and_a_partial_restore_is_refused() {
    let mut members = Cluster::temporary(3)
        .with_args(&["--auto-rejoin"])
        .started();
    for number in 0..3 {
        members[0].put(&format!("k{number}"), value(number)).await;
    }
    let scratch = tempfile::tempdir().unwrap();
    for (number, member) in members.iter().enumerate() {
        assert!(member.has_key("k2").await);
        member.defragment().await;
        let copy = scratch.path().join(&member.name);
        let copied = std::process::Command::new("cp")
            .arg("-r")
            .args([&member.data_dir, &copy])
            .status();
        assert!(copied.unwrap().success());
        for file in [DATABASE, "member/wal/0000000000000000-0000000000000000.wal"] {
            let (mut bytes, value) = (std::fs::read(copy.join(file)).unwrap(), value(number));
            bytes.truncate(1 << 20);
            let at = bytes
                .windows(value.len())
                .position(|it| it == value.as_bytes());
            bytes[at.unwrap() + 7000] ^= 1;
            std::fs::write(copy.join(file), bytes).unwrap();
        }
    }
    let alone = quorateutl(&scratch, &["salvage", "m1", "--output=saved"]);
    assert_contains(
        &String::from_utf8(alone.stdout).unwrap(),
        "key \"k1\" at revision 3",
    );
    let saved = scratch.path().join("saved");
    assert!(!alone.status.success() && !saved.exists());
    run_ok(
        &scratch,
        &["salvage", "m1", "--output=doubtful", "--allow-unverified"],
    );
    let together = ["salvage", "m0", "m1", "m2", "--output=saved"];
    assert_contains(&run_ok(&scratch, &together), "Checksums confirm all of it");
    assert_contains(&run_failing(&scratch, &together, 1), "already exists");

    members[0].put("k0", "unwanted").await;
    for number in 0..3 {
        members[number].terminate();
        std::fs::remove_dir_all(&members[number].data_dir).unwrap();
        restore_member(
            &["snapshot", "restore", saved.to_str().unwrap()],
            &members,
            number,
        );
        if number == 0 {
            members[0].assert_start_fails("would undo the restore");
        }
    }
    members.start();
    for number in 0..3 {
        assert_eq!(
            members[0].get(&format!("k{number}")).await.unwrap(),
            value(number)
        );
    }
}

#[test]
fn recovery_refuses_data_that_its_member_has_given_up() {
    let mut member = Member::single().started();
    member.terminate();
    let cause = Cause::Diverged("another hash".to_owned());
    Journal::condemn(&mut MmapDisk::open(&member.data_dir).unwrap(), cause).unwrap();
    let error = run_failing(&member.data_dir, &["recover", "--data-dir=.", "--yes"], 1);
    assert_contains(&error, "stopped using its data: another hash");
    let mut forced = member.with_args(&["--auto-rejoin", "--force-new-cluster"]);
    forced.assert_start_fails("delete member/rejoin");
}
