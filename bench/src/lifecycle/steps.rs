//! The steps of a cluster's life.

use std::time::Duration;

use crate::fleet::Fleet;
use crate::fleet::filler::{fill_quota, fill_until};
use crate::fleet::step_runner::StepRunner;
use quorate_sim_real::network::Host;
use quorate_sim_real::operator as api;
use quorate_sim_real::retry::{until, until_with_attempt_timeout};
use quorate_sim_real::server::Server;

/// Entries after which etcd drops what is old from its log, and how many it keeps for followers.
pub(super) const SNAPSHOT_COUNT: u64 = 500;
pub(super) const CATCHUP_ENTRIES: u64 = 100;
/// etcd drops entries so many at a time.
const ETCD_COMPACTION_BATCH: u64 = 100;
/// A member that is not part of a majority does not answer a linearizable read within this time.
const MINORITY_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Members join as learners and are promoted.
pub(super) async fn grow(
    runner: &mut StepRunner,
    server: &Server,
    members: u8,
) -> Result<(), String> {
    for size in 2..=members {
        runner
            .step(&format!("grow to {size}"), async |runner| {
                runner.fleet.join(server).await
            })
            .await?;
    }
    Ok(())
}

/// Every member is removed, and a new one with an empty disk takes its place. The first one leads, the others do not.
pub(super) async fn replace_all(runner: &mut StepRunner, server: &Server) -> Result<(), String> {
    for (index, name) in runner.fleet.names().into_iter().enumerate() {
        let is_leader = index == 0;
        let last = runner.fleet.names().pop().expect("there are members");
        runner
            .fleet
            .transfer_leadership(if is_leader { &name } else { &last })
            .await?;
        runner.reset_downtime().await?;
        let role = if is_leader {
            "the leader"
        } else {
            "a follower"
        };
        runner
            .step(&format!("replace {name}, {role}"), async |runner| {
                runner.fleet.remove(&name).await?;
                runner.fleet.join(server).await
            })
            .await?;
    }
    Ok(())
}

/// A member's disk is gone with everything on it.
pub(super) async fn lose_leader_disk(
    runner: &mut StepRunner,
    server: &Server,
) -> Result<(), String> {
    let leader = runner.fleet.leader().await?;
    runner
        .step(
            "replace the leader after it loses its disk",
            async |runner| {
                runner.fleet.lose_disk(&leader)?;
                runner.fleet.remove(&leader).await?;
                runner.fleet.join(server).await
            },
        )
        .await
}

/// One member after the other is stopped and started.
pub(super) async fn restart_all(runner: &mut StepRunner) -> Result<(), String> {
    for name in runner.fleet.names() {
        runner
            .step(&format!("rolling restart: {name}"), async |runner| {
                runner.fleet.stop(&name).await?;
                runner.fleet.start(&name).await
            })
            .await?;
    }
    Ok(())
}

/// How a follower is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Stopped,
    Isolated,
}

/// A follower is away until the others' logs do not reach back to what it has; it must get a snapshot.
pub(super) async fn force_snapshot_catch_up(
    runner: &mut StepRunner,
    outage: Outage,
) -> Result<(), String> {
    let follower = runner.fleet.follower().await?;
    let name = match outage {
        Outage::Stopped => "follower stopped until it needs a snapshot",
        Outage::Isolated => "follower isolated until it needs a snapshot",
    };
    runner.fleet.wait_for_log_retention_to_end().await;
    runner
        .step(name, async |runner| {
            let follower_index = runner.fleet.index_of(&follower);
            let snapshots = runner.fleet.member(&follower).snapshots_received();
            match outage {
                Outage::Stopped => runner.fleet.stop(&follower).await?,
                Outage::Isolated => {
                    runner.fleet.set_offline(follower_index, true);
                    isolate(&runner.fleet, &follower, &Direction::BOTH);
                    if !runner.fleet.member(&follower).is_etcd() {
                        wait_until_disconnected(&runner.fleet, &follower).await?;
                    }
                }
            }
            let index = commit_index(&runner.fleet).await?;
            let label = format!("writing until {follower} needs a snapshot");
            let is_enough = async |fleet: &Fleet| is_log_compacted(fleet, index).await;
            fill_until(&runner.fleet, &mut runner.write_log, &label, is_enough).await?;
            match outage {
                Outage::Stopped => runner.fleet.start(&follower).await?,
                Outage::Isolated => {
                    heal(&runner.fleet, &follower, &Direction::BOTH);
                    runner.fleet.set_offline(follower_index, false);
                    runner.fleet.wait_until_all_ready().await?;
                }
            }
            if runner.fleet.member(&follower).snapshots_received() == snapshots {
                return Err(format!("{follower} caught up without receiving a snapshot"));
            }
            runner.fleet.on_snapshot();
            Ok(())
        })
        .await
}

/// Waits until a member that is cut off has given its connections up: what was sent until then could still reach it. An
/// etcd 3.7 does so after many minutes only; what it is sent meanwhile is less than what is written.
async fn wait_until_disconnected(fleet: &Fleet, name: &str) -> Result<(), String> {
    let member = fleet.member(name);
    let others = others(fleet, name);
    until(
        &format!("waiting for {name} to lose contact with all peers"),
        async || {
            let kept = others
                .iter()
                .find(|other| !member.is_disconnected_from(fleet.member(other).id));
            kept.map_or(Ok(()), |other| Err(format!("still connected to {other}")))
        },
    )
    .await
}

/// An index that no member that is away can have passed.
async fn commit_index(fleet: &Fleet) -> Result<u64, String> {
    let urls = fleet.urls();
    // What was on its way to the one that left comes before this in the log.
    let put = async || api::put(&urls[0], "filler", b"small").await;
    until("writing a value", put).await?;
    let status = async || api::status(&urls[0]).await;
    Ok(until("requesting a member's status", status)
        .await?
        .raft_index)
}

/// Whether no member that is there can tell a follower what comes after an index.
async fn is_log_compacted(fleet: &Fleet, index: u64) -> Result<bool, String> {
    let urls = fleet.urls();
    for member in fleet.members() {
        if !urls.contains(&member.client_url) {
            continue;
        }
        // etcd serves followers from memory, others from the log's files.
        let is_compacted = if member.is_etcd() {
            let label = format!("requesting the status of {}", member.name);
            let status = until(&label, async || api::status(&member.client_url).await).await?;
            let kept = SNAPSHOT_COUNT + CATCHUP_ENTRIES + 2 * ETCD_COMPACTION_BATCH;
            status.raft_applied_index > index + kept
        } else {
            member.first_wal_index()? > index
        };
        if !is_compacted {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Which ways between a member and the others are concerned.
struct Direction {
    outbound: bool,
    inbound: bool,
}

impl Direction {
    const BOTH: Self = Self {
        outbound: true,
        inbound: true,
    };
    const OUTBOUND: Self = Self {
        outbound: true,
        inbound: false,
    };
    const INBOUND: Self = Self {
        outbound: false,
        inbound: true,
    };
}

/// Real cuts: the leader is cut off in both directions, in either one, and a bridge stands between two halves.
pub(super) async fn partition(runner: &mut StepRunner) -> Result<(), String> {
    for (name, direction) in [
        ("leader isolated", Direction::BOTH),
        ("leader's outbound traffic dropped", Direction::OUTBOUND),
        ("leader's inbound traffic dropped", Direction::INBOUND),
    ] {
        let leader = runner.fleet.leader().await?;
        runner
            .step(name, async |runner| {
                let index = runner.fleet.index_of(&leader);
                isolate(&runner.fleet, &leader, &direction);
                runner.fleet.set_offline(index, true);
                // Leaders differ only by what has been cut: this waits for its effect.
                runner.fleet.leader().await?;
                api::revision(&runner.fleet.urls()).await?;
                wait_until_reads_fail(runner, &leader).await?;
                heal(&runner.fleet, &leader, &direction);
                runner.fleet.set_offline(index, false);
                Ok(())
            })
            .await?;
    }
    runner
        .step("partition bridged by one member", bridged_partition)
        .await
}

/// Two halves that only one follower belongs to both of. The leader's half goes on.
async fn bridged_partition(runner: &mut StepRunner) -> Result<(), String> {
    let leader = runner.fleet.leader().await?;
    let mut others = runner.fleet.names();
    others.retain(|name| *name != leader);
    let far = others.split_off(others.len() - (others.len() / 2));
    others.pop();
    others.push(leader);
    for_pairs(&runner.fleet, &others, &far, |near, far| {
        near.block_link_to(far);
        far.block_link_to(near);
    });
    for name in &far {
        let index = runner.fleet.index_of(name);
        runner.fleet.set_offline(index, true);
    }
    for name in &far {
        wait_until_reads_fail(runner, name).await?;
    }
    api::revision(&runner.fleet.urls()).await?;
    for_pairs(&runner.fleet, &others, &far, |near, far| {
        near.unblock_link_to(far);
        far.unblock_link_to(near);
    });
    for name in &far {
        let index = runner.fleet.index_of(name);
        runner.fleet.set_offline(index, false);
    }
    Ok(())
}

/// Waits until a member answers no linearizable read any more: the cut works.
async fn wait_until_reads_fail(runner: &StepRunner, name: &str) -> Result<(), String> {
    let member = runner.fleet.member(name);
    let label = format!("waiting for {name} to stop serving linearizable reads");
    until_with_attempt_timeout(&label, 2 * MINORITY_READ_TIMEOUT, async || {
        let read = tokio::time::timeout(MINORITY_READ_TIMEOUT, api::read(&member.client_url)).await;
        match read {
            Ok(Ok(revision)) => Err(format!("the member served a read at revision {revision}")),
            _ => Ok(()),
        }
    })
    .await
}

/// Cuts a member off from all others.
fn isolate(fleet: &Fleet, name: &str, direction: &Direction) {
    let others = others(fleet, name);
    for_pairs(fleet, &[name.to_string()], &others, |own, other| {
        if direction.outbound {
            own.block_link_to(other);
        }
        if direction.inbound {
            other.block_link_to(own);
        }
    });
}

/// Undoes [`isolate`].
fn heal(fleet: &Fleet, name: &str, direction: &Direction) {
    let others = others(fleet, name);
    for_pairs(fleet, &[name.to_string()], &others, |own, other| {
        if direction.outbound {
            own.unblock_link_to(other);
        }
        if direction.inbound {
            other.unblock_link_to(own);
        }
    });
}

fn others(fleet: &Fleet, name: &str) -> Vec<String> {
    let mut others = fleet.names();
    others.retain(|other| other != name);
    others
}

fn for_pairs(fleet: &Fleet, left: &[String], right: &[String], act: impl Fn(&Host, &Host)) {
    let host = |name: &str| {
        let host = fleet.member(name).host();
        host.expect("cuts are made between namespaces").clone()
    };
    for left in left {
        for right in right {
            act(&host(left), &host(right));
        }
    }
}

/// Values are written until the quota refuses them; then the operator makes room.
pub(super) async fn exhaust_quota(runner: &mut StepRunner) -> Result<(), String> {
    runner
        .step("fill the quota, then free space", async |runner| {
            let fleet = &runner.fleet;
            fill_quota(fleet).await?;
            let urls = fleet.urls();
            let raised = until("waiting for the NOSPACE alarm", async || {
                let alarms = api::alarms(&urls).await?;
                if alarms.is_empty() {
                    return Err("no alarm is active".to_string());
                }
                Ok(alarms)
            })
            .await?;
            let result = api::put(&urls[0], "filler", b"small").await;
            if result.is_ok() {
                return Err(format!(
                    "a write succeeded despite the active alarms {raised:?}"
                ));
            }
            let revision = api::revision(&urls).await?;
            runner.write_log.wait_for_revision(revision).await?;
            api::compact(&urls, revision).await?;
            for url in &urls {
                api::defragment(url).await?;
            }
            // A member that reached its quota later has raised an alarm of its own meanwhile.
            until("waiting for writes to succeed again", async || {
                for alarm in api::alarms(&urls).await? {
                    api::disarm(&urls, alarm).await?;
                }
                api::put(&urls[0], "filler", b"small").await
            })
            .await?;
            Ok(())
        })
        .await
}

/// Members are removed until one is left, leaders too.
pub(super) async fn shrink(runner: &mut StepRunner) -> Result<(), String> {
    while runner.fleet.names().len() > 1 {
        let size = runner.fleet.names().len() - 1;
        let (leaving, role) = if size.is_multiple_of(2) {
            (runner.fleet.leader().await?, "the leader")
        } else {
            (runner.fleet.follower().await?, "a follower")
        };
        runner
            .step(
                &format!("shrink to {size}: remove {role}"),
                async |runner| runner.fleet.remove(&leaving).await,
            )
            .await?;
    }
    Ok(())
}
