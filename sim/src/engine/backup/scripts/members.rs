//! Scripts in which the members of one cluster differ in their access to the store, or in their
//! retention period.

use quorate_backup::writer::{Notice, Writer};

use super::steps::MEMBERS;
use crate::engine::backup::safety;
use crate::engine::backup::state::Backups;
use crate::engine::check::outcome::{Checked, violation};

/// The time after which `check health` reports a follower's lag.
const STALE_MS: u64 = 30_000;
/// The interval between a member's markers, plus the retry of a failed one.
const MARKER_MS: u64 = 35_000;
const SHORT_RETENTION_MS: u64 = 1_000;

/// Followers report a leader whose uploads do not reach their store, and a store that they cannot
/// write to. Neither alarm outlasts its cause.
pub(super) async fn followers_check_the_target(backups: &mut Backups) -> Checked {
    let is_behind: fn(&Writer) -> bool = |it| it.behind_since().is_some();
    backups.run(STALE_MS).await;
    expect_followers(backups, ("a lag", is_behind), false)?;
    let leader = backups.await_leader(0).await?;
    backups.stall(0, leader, backups.now_ms + STALE_MS + 1_000);
    backups.run(STALE_MS).await;
    expect_followers(backups, ("a lag", is_behind), true)?;
    backups.run(15_000).await;
    expect_followers(backups, ("a lag", is_behind), false)?;

    let unwritable: (_, fn(&Writer) -> bool) = ("an unwritable target", Writer::is_unwritable);
    backups.store.borrow_mut().outage_until_ms = backups.now_ms + MARKER_MS + 1_000;
    backups.run(MARKER_MS).await;
    expect_followers(backups, unwritable, true)?;
    backups.run(6_000).await;
    expect_followers(backups, unwritable, false)
}

/// A leader keeps what another member would keep, until that member has a short period too.
pub(super) async fn short_retention(backups: &mut Backups) -> Checked {
    let is_removal = |it: &Notice| matches!(it, Notice::Removed(_));
    shorten_retention(backups, 0).await?;
    backups.elect(0).await?;
    backups.write_for(&[0], 45).await;
    safety::check(backups)?;
    if backups.sites[0].notices.iter().any(is_removal) {
        let evidence = "m1 deleted objects that m2 and m3 keep for an hour".to_owned();
        return violation("backup.kept", evidence);
    }
    backups.sites[0].schedule.retention_ms = SHORT_RETENTION_MS;
    for member in 1..MEMBERS {
        shorten_retention(backups, member).await?;
    }
    backups.write_for(&[0], 35).await;
    backups.expect_notice("a deletion", is_removal)
}

async fn shorten_retention(backups: &mut Backups, member: usize) -> Checked {
    let (site, now_ms) = (&mut backups.sites[0], backups.now_ms);
    site.members[member].retention_ms = Some(SHORT_RETENTION_MS);
    site.crash(member, now_ms + 100);
    backups.run(5_000).await;
    backups.await_leader(0).await.map(drop)
}

fn expect_followers(
    backups: &Backups,
    (alarm, is_raised): (&str, fn(&Writer) -> bool),
    expected: bool,
) -> Checked {
    let site = &backups.sites[0];
    for member in (0..MEMBERS).filter(|it| site.leader() != Some(*it)) {
        let process = site.members[member].process.as_ref();
        if process.map(|it| is_raised(&it.driver.writer)) != Some(expected) {
            let verb = if expected {
                "does not report"
            } else {
                "reports"
            };
            let evidence = format!("the follower {} {verb} {alarm}", site.host(member));
            return violation("backup.alarms", evidence);
        }
    }
    Ok(())
}
