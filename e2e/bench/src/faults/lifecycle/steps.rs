//! The steps of the cluster lifecycle test.

use std::time::{Duration, Instant};

use crate::faults::filler::{fill_quota, fill_until};
use crate::faults::step_runner::{SNAPSHOT_RECEIVED, StepRunner};
use quorate_sim::case::plan::Direction;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::fault::{Fault, LinkFault, Links};
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::retry::{until, until_with_attempt_timeout};
use quorate_testkit::{Member, wal};

/// The value of `--snapshot-count`: the number of entries after which etcd compacts its Raft log.
/// The compaction keeps the last `CATCHUP_ENTRIES` entries for slow followers.
pub(super) const SNAPSHOT_COUNT: u64 = 500;
pub(super) const CATCHUP_ENTRIES: u64 = 100;
/// etcd discards Raft log entries in batches of this many entries.
const ETCD_COMPACTION_BATCH: u64 = 100;
/// After sending a snapshot, etcd suspends Raft log compaction for this long.
const ETCD_LOG_RETENTION: Duration = Duration::from_secs(31);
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
    for (index, name) in runner.cluster.names().into_iter().enumerate() {
        let is_leader = index == 0;
        let last = runner
            .cluster
            .names()
            .pop()
            .expect("the cluster has members");
        api::transfer_leadership(&runner.cluster, if is_leader { &name } else { &last }).await?;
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
    let leader = api::leader_name(&runner.cluster).await?;
    runner
        .step(
            "replace the leader after it loses its disk",
            async |runner| {
                runner.cluster.lose_disk(&leader)?;
                runner.remove(&leader).await?;
                runner.join(server).await
            },
        )
        .await
}

/// Performs a rolling restart.
pub(super) async fn restart_all(runner: &mut StepRunner) -> Result<(), String> {
    for name in runner.cluster.names() {
        runner
            .step(&format!("rolling restart: {name}"), async |runner| {
                runner.cluster.stop_member(&name).await?;
                runner.cluster.start_member(&name).await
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
    let follower = api::follower_name(&runner.cluster).await?;
    let name = match outage {
        Outage::Stopped => "follower stopped until it needs a snapshot",
        Outage::Isolated => "follower isolated until it needs a snapshot",
    };
    if runner.cluster.iter().any(Member::is_etcd) {
        tokio::time::sleep_until((runner.snapshot_at + ETCD_LOG_RETENTION).into()).await;
    }
    runner
        .step(name, async |runner| {
            let snapshots = runner
                .cluster
                .member(&follower)
                .times_logged(SNAPSHOT_RECEIVED);
            match outage {
                Outage::Stopped => runner.cluster.stop_member(&follower).await?,
                Outage::Isolated => {
                    set_isolated(runner, &follower, Direction::Both, true)?;
                    if !runner.cluster.member(&follower).is_etcd() {
                        wait_until_disconnected(&runner.cluster, &follower).await?;
                    }
                }
            }
            let index = commit_index(&runner.cluster).await?;
            let label = format!("writing until {follower} needs a snapshot");
            let is_enough = async |cluster: &Cluster| is_log_compacted(cluster, index).await;
            fill_until(&runner.cluster, &mut runner.write_log, &label, is_enough).await?;
            match outage {
                Outage::Stopped => runner.cluster.start_member(&follower).await?,
                Outage::Isolated => {
                    set_isolated(runner, &follower, Direction::Both, false)?;
                    runner.cluster.wait_until_serving().await?;
                }
            }
            if runner
                .cluster
                .member(&follower)
                .times_logged(SNAPSHOT_RECEIVED)
                == snapshots
            {
                return Err(format!("{follower} caught up without receiving a snapshot"));
            }
            runner.snapshot_at = Instant::now();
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
async fn wait_until_disconnected(cluster: &Cluster, name: &str) -> Result<(), String> {
    for other in cluster.names_except(name) {
        let id = api::member_id(&cluster.client_urls(), &other).await?;
        let id = format!("\"peer-id\":\"{id:x}\"");
        let is_transition = |line: &&str| line.contains(&id) && line.contains("\"peer became ");
        let label = format!("waiting for {name} to lose contact with {other}");
        until(&label, async || {
            match cluster.member(name).full_log().lines().rfind(is_transition) {
                Some(line) if line.contains("became active") => Err("still connected".into()),
                _ => Ok(()),
            }
        })
        .await?;
    }
    Ok(())
}

/// Commits a write while a member is offline, and returns the resulting commit index. The offline
/// member does not receive the write, so its Raft log cannot extend past the returned index.
async fn commit_index(cluster: &Cluster) -> Result<u64, String> {
    let urls = cluster.client_urls();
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
async fn is_log_compacted(cluster: &Cluster, index: u64) -> Result<bool, String> {
    for member in cluster.online_members() {
        // Quorate sends entries to followers from its WAL files, so check where the WAL starts.
        // etcd sends them from its in-memory Raft log, so infer where that log starts from the
        // applied index.
        let is_compacted = if member.is_etcd() {
            let label = format!("requesting the status of {}", member.name);
            let status = async || api::status(&member.client_url).await;
            let status = until(&label, status).await?;
            let kept = SNAPSHOT_COUNT + CATCHUP_ENTRIES + 2 * ETCD_COMPACTION_BATCH;
            status.raft_applied_index > index + kept
        } else {
            wal::first_index(&member.data_dir)? > index
        };
        if !is_compacted {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Runs the network partition steps. First the leader loses all traffic, then only its outbound
/// traffic, and then only its inbound traffic. Finally, the cluster is split into two groups, with
/// one member that can reach both.
pub(super) async fn partition(runner: &mut StepRunner) -> Result<(), String> {
    for (name, direction) in [
        ("leader isolated", Direction::Both),
        ("leader's outbound traffic dropped", Direction::Out),
        ("leader's inbound traffic dropped", Direction::In),
    ] {
        let leader = api::leader_name(&runner.cluster).await?;
        runner
            .step(name, async |runner| {
                set_isolated(runner, &leader, direction, true)?;
                // Wait until the other members have elected a new leader and serve reads.
                api::leader_name(&runner.cluster).await?;
                api::revision(&runner.cluster.client_urls()).await?;
                wait_until_reads_fail(runner, &leader, None).await?;
                set_isolated(runner, &leader, direction, false)
            })
            .await?;
    }
    runner
        .step("partition bridged by one member", bridged_partition)
        .await
}

/// Splits the cluster into two groups, with one follower connected to both. The leader's group
/// stays available. Quorate moves the leadership to that follower, and both groups then serve.
async fn bridged_partition(runner: &mut StepRunner) -> Result<(), String> {
    let leader = api::leader_name(&runner.cluster).await?;
    let mut near = runner.cluster.names_except(&leader);
    let far = near.split_off(near.len() - (near.len() / 2));
    // Remove one follower from `near`, so that it belongs to neither side of the partition. None of
    // its links are blocked, so it can reach both sides.
    let bridge = near.pop();
    near.push(leader);
    set_partitioned(&mut runner.cluster, &far, &near, Direction::Both, true)?;
    for name in &far {
        wait_until_reads_fail(runner, name, bridge.as_deref()).await?;
    }
    api::revision(&runner.cluster.client_urls()).await?;
    set_partitioned(&mut runner.cluster, &far, &near, Direction::Both, false)
}

/// Waits until a member stops serving linearizable reads, which confirms that the partition has cut
/// it off from the quorum. The member may serve them once `bridge` has become the leader.
async fn wait_until_reads_fail(
    runner: &StepRunner,
    name: &str,
    bridge: Option<&str>,
) -> Result<(), String> {
    let url = &runner.cluster.member(name).client_url;
    let label = format!("waiting for {name} to stop serving linearizable reads");
    until_with_attempt_timeout(&label, 2 * MINORITY_READ_TIMEOUT, async || {
        if let Some(bridge) = bridge
            && api::leader_name(&runner.cluster).await? == bridge
        {
            return Ok(());
        }
        let read = tokio::time::timeout(MINORITY_READ_TIMEOUT, api::read(url)).await;
        match read {
            Ok(Ok(revision)) => Err(format!("the member served a read at revision {revision}")),
            _ => Ok(()),
        }
    })
    .await
}

/// Starts or ends a partition between a member and all others.
fn set_isolated(
    runner: &mut StepRunner,
    name: &str,
    direction: Direction,
    is_isolated: bool,
) -> Result<(), String> {
    let (member, peers) = ([name.to_owned()], runner.cluster.names_except(name));
    set_partitioned(&mut runner.cluster, &member, &peers, direction, is_isolated)
}

/// Starts or ends a partition between two groups. During it, the `minority` counts as offline.
fn set_partitioned(
    cluster: &mut Cluster,
    minority: &[String],
    others: &[String],
    direction: Direction,
    is_partitioned: bool,
) -> Result<(), String> {
    for name in minority {
        cluster.set_offline(name, is_partitioned);
    }
    let indexes = |names: &[String]| Vec::from_iter(names.iter().map(|it| cluster.index_of(it)));
    let links = Links::between(&indexes(minority), &indexes(others), direction);
    let cut = Fault::Links(links, LinkFault::Cut);
    match is_partitioned {
        true => cluster.inject(&cut),
        false => cluster.undo(&cut),
    }
}

/// Writes until the quota raises NOSPACE, then recovers as an operator would: compact, defragment
/// and disarm the alarm.
pub(super) async fn exhaust_quota(runner: &mut StepRunner) -> Result<(), String> {
    runner
        .step("fill the quota, then free space", async |runner| {
            let cluster = &runner.cluster;
            fill_quota(cluster).await?;
            let urls = cluster.client_urls();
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
    while runner.cluster.names().len() > 1 {
        let size = runner.cluster.names().len() - 1;
        let (leaving, role) = if size.is_multiple_of(2) {
            (api::leader_name(&runner.cluster).await?, "the leader")
        } else {
            (api::follower_name(&runner.cluster).await?, "a follower")
        };
        let step = async |runner: &mut StepRunner| runner.remove(&leaving).await;
        let title = format!("shrink to {size}: remove {role}");
        runner.step(&title, step).await?;
    }
    Ok(())
}
