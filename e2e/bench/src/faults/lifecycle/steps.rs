//! The steps of the cluster lifecycle test.

use std::time::Duration;

use crate::faults::filler::{fill_quota, fill_until};
use crate::faults::step_runner::StepRunner;
use crate::fleet::Fleet;
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::retry::{until, until_with_attempt_timeout};

/// The value of `--snapshot-count`: the number of entries after which etcd compacts its Raft log.
/// The compaction keeps the last `CATCHUP_ENTRIES` entries for slow followers.
pub(super) const SNAPSHOT_COUNT: u64 = 500;
pub(super) const CATCHUP_ENTRIES: u64 = 100;
/// etcd discards Raft log entries in batches of this many entries.
const ETCD_COMPACTION_BATCH: u64 = 100;
/// A member that does not serve a linearizable read within this time is considered cut off from the
/// quorum.
const MINORITY_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Grows the cluster to `members` voters, by adding and promoting one learner at a time.
pub(super) async fn grow(
    runner: &mut StepRunner,
    server: &Server,
    members: u8,
) -> Result<(), String> {
    for size in 2..=members {
        let step = async |runner: &mut StepRunner| runner.join(server).await;
        let title = format!("grow to {size}");
        runner.step(&title, step).await?;
    }
    Ok(())
}

/// Replaces every member with a new, empty one. Before each removal, this function transfers
/// leadership so that the first member is removed as the leader, and every later member is removed
/// as a follower.
pub(super) async fn replace_all(runner: &mut StepRunner, server: &Server) -> Result<(), String> {
    for (index, name) in runner.fleet.names().into_iter().enumerate() {
        let is_leader = index == 0;
        let last = runner.fleet.names().pop().expect("the cluster has members");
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
                runner.remove(&name).await?;
                runner.join(server).await
            })
            .await?;
    }
    Ok(())
}

/// Kills the leader, deletes its data, and replaces it with a new member.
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
                runner.remove(&leader).await?;
                runner.join(server).await
            },
        )
        .await
}

/// Performs a rolling restart.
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

/// The way in which a follower is taken offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Stopped,
    Isolated,
}

/// Keeps a follower offline until the other members have compacted the Raft log entries that it
/// needs, then checks that it catches up from a snapshot.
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
            let snapshots = runner.fleet.member(&follower).snapshots_received();
            match outage {
                Outage::Stopped => runner.fleet.stop(&follower).await?,
                Outage::Isolated => {
                    set_isolated(&mut runner.fleet, &follower, Direction::Both, true);
                    if !runner.fleet.member(&follower).is_etcd {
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
                    set_isolated(&mut runner.fleet, &follower, Direction::Both, false);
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

/// Waits until an isolated member has closed its peer connections. If they stayed open, TCP could
/// deliver their buffered data once the partition heals. The member could then catch up without the
/// snapshot that the test expects.
///
/// Callers skip this wait for etcd 3.7, which takes many minutes to close the connections. An etcd
/// member needs a snapshot anyway, because the test writes more data than the connections can
/// buffer.
async fn wait_until_disconnected(fleet: &Fleet, name: &str) -> Result<(), String> {
    let member = fleet.member(name);
    let others = fleet.names_except(name);
    let label = format!("waiting for {name} to lose contact with all peers");
    until(&label, async || {
        let kept = others
            .iter()
            .find(|other| !member.is_disconnected_from(fleet.member(other).id));
        kept.map_or(Ok(()), |other| Err(format!("still connected to {other}")))
    })
    .await
}

/// Commits a write while a member is offline, and returns the resulting commit index. The offline
/// member does not receive the write, so its Raft log cannot extend past the returned index.
async fn commit_index(fleet: &Fleet) -> Result<u64, String> {
    let urls = fleet.urls();
    // Commit a new entry. Its index is higher than that of any entry that the offline member could
    // have received, including entries that were still in flight.
    let put = async || api::put(&urls[0], "filler", b"small").await;
    until("writing a value", put).await?;
    let status = async || api::status(&urls[0]).await;
    Ok(until("requesting a member's status", status)
        .await?
        .raft_index)
}

/// Returns whether the Raft log of every online member now starts after `index`. A follower that
/// stopped at `index` then needs a snapshot to catch up.
async fn is_log_compacted(fleet: &Fleet, index: u64) -> Result<bool, String> {
    for member in fleet.online_members() {
        // Quorate sends entries to followers from its WAL files, so check where the WAL starts.
        // etcd sends them from its in-memory Raft log, so infer where that log starts from the
        // applied index.
        let is_compacted = if member.is_etcd {
            let label = format!("requesting the status of {}", member.process.name);
            let status = async || api::status(&member.process.client_url).await;
            let status = until(&label, status).await?;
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

/// The directions of a member's traffic that a partition drops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Both,
    Outbound,
    Inbound,
}

/// Runs the network partition steps. First the leader loses all traffic, then only its outbound
/// traffic, and then only its inbound traffic. Finally, the cluster is split into two groups, with
/// one member that can reach both.
pub(super) async fn partition(runner: &mut StepRunner) -> Result<(), String> {
    for (name, direction) in [
        ("leader isolated", Direction::Both),
        ("leader's outbound traffic dropped", Direction::Outbound),
        ("leader's inbound traffic dropped", Direction::Inbound),
    ] {
        let leader = runner.fleet.leader().await?;
        runner
            .step(name, async |runner| {
                set_isolated(&mut runner.fleet, &leader, direction, true);
                // Wait until the other members have elected a new leader and serve reads.
                runner.fleet.leader().await?;
                api::revision(&runner.fleet.urls()).await?;
                wait_until_reads_fail(runner, &leader).await?;
                set_isolated(&mut runner.fleet, &leader, direction, false);
                Ok(())
            })
            .await?;
    }
    runner
        .step("partition bridged by one member", bridged_partition)
        .await
}

/// Splits the cluster into two groups, with one follower connected to both. The leader's group
/// stays available.
async fn bridged_partition(runner: &mut StepRunner) -> Result<(), String> {
    let leader = runner.fleet.leader().await?;
    let mut near = runner.fleet.names_except(&leader);
    let far = near.split_off(near.len() - (near.len() / 2));
    // Remove one follower from `near`, so that it belongs to neither side of the partition. None of
    // its links are blocked, so it can reach both sides.
    near.pop();
    near.push(leader);
    let set_partitioned = |fleet: &mut Fleet, is_partitioned| {
        for name in &far {
            set_links(fleet, name, &near, Direction::Both, is_partitioned);
            fleet.set_offline(name, is_partitioned);
        }
    };
    set_partitioned(&mut runner.fleet, true);
    for name in &far {
        wait_until_reads_fail(runner, name).await?;
    }
    api::revision(&runner.fleet.urls()).await?;
    set_partitioned(&mut runner.fleet, false);
    Ok(())
}

/// Waits until a member stops serving linearizable reads, which confirms that the partition has cut
/// it off from the quorum.
async fn wait_until_reads_fail(runner: &StepRunner, name: &str) -> Result<(), String> {
    let url = &runner.fleet.member(name).process.client_url;
    let label = format!("waiting for {name} to stop serving linearizable reads");
    until_with_attempt_timeout(&label, 2 * MINORITY_READ_TIMEOUT, async || {
        let read = tokio::time::timeout(MINORITY_READ_TIMEOUT, api::read(url)).await;
        match read {
            Ok(Ok(revision)) => Err(format!("the member served a read at revision {revision}")),
            _ => Ok(()),
        }
    })
    .await
}

/// If `is_isolated` is set, blocks a member's traffic with all other members in `direction`, and
/// marks the member as offline. Otherwise, unblocks the traffic and marks the member as online.
fn set_isolated(fleet: &mut Fleet, name: &str, direction: Direction, is_isolated: bool) {
    let peers = fleet.names_except(name);
    set_links(fleet, name, &peers, direction, is_isolated);
    fleet.set_offline(name, is_isolated);
}

/// Blocks or unblocks the links between a member and `peers`.
fn set_links(fleet: &Fleet, name: &str, peers: &[String], direction: Direction, is_blocked: bool) {
    let host = |name: &str| {
        let host = fleet.member(name).host.as_ref();
        host.expect("partitions need namespaces")
    };
    let set_link = |from, to| match is_blocked {
        true => host(from).block_link_to(host(to)),
        false => host(from).unblock_link_to(host(to)),
    };
    for peer in peers {
        if direction != Direction::Inbound {
            set_link(name, peer.as_str());
        }
        if direction != Direction::Outbound {
            set_link(peer, name);
        }
    }
}

/// Writes until the quota raises NOSPACE, then recovers as an operator would: compact, defragment
/// and disarm the alarm.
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
            runner.write_log.writes_until(revision).await?;
            api::compact(&urls, revision).await?;
            for url in &urls {
                api::defragment(url).await?;
            }
            // Disarm the alarms and retry until a write succeeds. One attempt is not always enough:
            // each member raises its own NOSPACE alarm, and a member that reached its quota late
            // can raise its alarm after the alarms were listed.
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

/// Removes members until one is left, alternating between the leader and a follower.
pub(super) async fn shrink(runner: &mut StepRunner) -> Result<(), String> {
    while runner.fleet.names().len() > 1 {
        let size = runner.fleet.names().len() - 1;
        let (leaving, role) = if size.is_multiple_of(2) {
            (runner.fleet.leader().await?, "the leader")
        } else {
            (runner.fleet.follower().await?, "a follower")
        };
        let step = async |runner: &mut StepRunner| runner.remove(&leaving).await;
        let title = format!("shrink to {size}: remove {role}");
        runner.step(&title, step).await?;
    }
    Ok(())
}
