//! Makes a follower lag until it needs a snapshot from a chosen leader.
//!
//! Quorate serves followers from its WAL, so a whole segment must be filled and purged. etcd serves
//! them from memory, where its Raft log starts at the latest snapshot after a restart.

use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::fault::{Fault, MemberFault};
use quorate_sim_real::{logs, operator as api};
use quorate_testkit::retry::until;
use quorate_testkit::{Member, requests, wal};

use super::schedule::{Stop, Swap};
use super::{Executor, stop};
use crate::error::Context as _;
use crate::faults::step_runner::SNAPSHOT_RECEIVED;

const SNAPSHOT_COUNT: u64 = 20;
const SNAPSHOT_SENT: &str = "sending database snapshot";
/// An election can let the third member serve the follower. The step then starts over.
const ATTEMPTS: usize = 3;
/// Enough entries of 1 MiB to fill two WAL segments.
const PADDING_ENTRIES_MAX: usize = 128;
/// With this little free space, Quorate purges all WAL segments that its checkpoint covers.
const SHORT_FREE_BYTES: u64 = 12 << 20;

/// Returns the flag that makes etcd take frequent snapshots.
pub(super) fn snapshot_flag() -> String {
    format!("--snapshot-count={SNAPSHOT_COUNT}")
}

impl Executor {
    pub(super) async fn lag(
        &self,
        cluster: &mut Cluster,
        follower: &Swap,
        leader: &Swap,
    ) -> Result<(), String> {
        let (receiver, sender) = (&follower.member, &leader.member);
        let url = cluster.member(sender).client_url.clone();
        let status = async || until("requesting a status", async || api::status(&url).await).await;
        for _ in 0..ATTEMPTS {
            let member = cluster.member_mut(sender);
            if member.is_etcd() && !member.args.contains(&snapshot_flag()) {
                member.args.push(snapshot_flag());
                restart(cluster, sender).await?;
            }
            stop(cluster, receiver, follower.stop).await?;
            self.discard_log(cluster, leader).await?;
            api::transfer_leadership(cluster, sender).await?;
            let before = status().await?;
            let sent_before = cluster.member(sender).times_logged(SNAPSHOT_SENT);
            self.start(cluster, receiver, follower.to).await?;
            if cluster.member(sender).times_logged(SNAPSHOT_SENT) > sent_before {
                let is_logged = || cluster.member(receiver).has_logged(SNAPSHOT_RECEIVED);
                let logged = async || is_logged().then_some(()).ok_or("none is logged".into());
                return until("waiting for a received snapshot", logged).await;
            }
            let was_leader = before
                .header
                .is_some_and(|it| it.member_id == before.leader);
            if was_leader && status().await?.raft_term == before.raft_term {
                break;
            }
            println!("  {sender} lost its leadership before it sent a snapshot");
        }
        Err(format!(
            "{receiver} caught up without a snapshot from {sender}"
        ))
    }

    /// Leaves the leader running `leader.to`, without the entries that a stopped member needs next.
    async fn discard_log(&self, cluster: &mut Cluster, leader: &Swap) -> Result<(), String> {
        let (name, sender) = (&leader.member, self.server(leader.to));
        let member = cluster.member(name);
        let (urls, is_etcd) = ([member.client_url.clone()], member.is_etcd());
        let missed_index = match sender.is_etcd() {
            true => api::pad_log(&urls, 0).await?,
            false => fill_segment(member).await?,
        };
        if is_etcd {
            for _ in 0..SNAPSHOT_COUNT + 2 {
                api::pad_log(&urls, 0).await?;
            }
        } else {
            api::defragment(&urls[0]).await?;
        }
        if !sender.is_etcd() {
            let index = cluster.index_of(name);
            let full_disk = Fault::Member(index, MemberFault::FullDisk(SHORT_FREE_BYTES));
            if is_etcd {
                // etcd purges at startup, and then only every 30 seconds. The flag must not stay,
                // because live copies need the default.
                cluster.member_mut(name).args.push("--max-wals=1".into());
                restart(cluster, name).await?;
                cluster.member_mut(name).args.pop();
            } else {
                cluster.inject(&full_disk)?;
            }
            until(
                &format!("waiting for {name} to purge its WAL"),
                async || {
                    let is_purged =
                        wal::first_index(&cluster.member(name).data_dir)? > missed_index;
                    is_purged
                        .then_some(())
                        .ok_or(format!("it still has entry {missed_index}"))
                },
            )
            .await?;
            cluster.undo(&full_disk)?;
        }
        if is_etcd || sender.is_etcd() {
            self.swap(cluster, leader).await?;
        }
        Ok(())
    }
}

/// Commits an entry, pads the Raft log until `member` has applied an entry of a later WAL segment,
/// and returns the first entry's index.
pub(super) async fn fill_segment(member: &Member) -> Result<u64, String> {
    let urls = [member.client_url.clone()];
    let index = api::pad_log(&urls, 0).await?;
    // One connection is much faster, because its flow control window has to grow only once.
    let (mut client, padding) = (member.kv(), requests::padding(1 << 20));
    for _ in 0..PADDING_ENTRIES_MAX {
        if logs::segment_starts(&member.data_dir)?.last() > Some(&index) {
            api::pad_log(&urls, 0).await?;
            return Ok(index);
        }
        let pad = async || client.txn(padding.clone()).await.context(&member.name);
        until("padding the Raft log", pad).await?;
    }
    Err(format!("{} started no new WAL segment", member.name))
}

async fn restart(cluster: &mut Cluster, name: &str) -> Result<(), String> {
    stop(cluster, name, Stop::Terminate).await?;
    cluster.start_member(name).await
}
