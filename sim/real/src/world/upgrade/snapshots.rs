//! Forces a snapshot transfer between two versions of the server.
//!
//! A leader sends a snapshot only if the entries that a follower needs are in neither its WAL nor
//! its log cache, and no flag reduces their sizes. So one member stays down while the others fill
//! the cache, and fill and purge a segment.

use quorate_sim::engine::check::Violation;
use quorate_sim::runtime::record::notes::Note;
use quorate_testkit::retry::{WAIT_TIMEOUT, until};

use super::Upgrade;
use crate::cluster::Version;
use crate::{logs, operator};

/// The machine that receives the snapshots.
const RECEIVER: usize = 0;
/// The size of one padding entry. It must stay below the servers' request size limit.
const PADDING_BYTES: usize = 1 << 20;
/// Enough padding entries to displace the log cache, which can be larger than a WAL segment.
const PADDING_ENTRIES_MIN: usize = 17;
/// Enough padding entries to fill two WAL segments.
const PADDING_ENTRIES_MAX: usize = 128;
/// etcd's log message for a received snapshot.
const SNAPSHOT_RECEIVED: &str = "received and saved database snapshot";

impl Upgrade {
    /// Makes a leader send a snapshot to a follower of the other version. Filling a segment takes
    /// most of a run's CPU time, so a run tests one direction: old to new if `seed` is even. Call
    /// this after the faults have healed.
    pub(in crate::world) async fn transfer_snapshot(&mut self, seed: u64) -> Result<(), Violation> {
        let (from, to, direction) = match seed.is_multiple_of(2) {
            true => (Version::Old, Version::New, "old to new"),
            false => (Version::New, Version::Old, "new to old"),
        };
        let fail = |error| Violation::new("converge.live", error);
        let senders = Vec::from_iter(RECEIVER + 1..self.cluster.borrow().len());
        // Every member that can become the leader must run `from`.
        for &index in &senders {
            if self.cluster.borrow().version(index) != from {
                self.stop(index);
                self.install(index, from);
                self.start(index)?;
            }
            self.probe(index, WAIT_TIMEOUT).await?;
        }
        self.stop(RECEIVER);
        self.purge_current_entries(&senders).await.map_err(fail)?;
        self.install(RECEIVER, to);
        self.start(RECEIVER)?;
        self.probe(RECEIVER, WAIT_TIMEOUT).await?;

        let description = format!("waiting for a snapshot from the {from} binary");
        let logged = until(&description, async || {
            let cluster = self.cluster.borrow();
            match cluster[RECEIVER].has_logged(SNAPSHOT_RECEIVED) {
                true => Ok(()),
                false => Err(format!("{} caught up without one", cluster[RECEIVER].name)),
            }
        });
        logged.await.map_err(fail)?;
        self.record(RECEIVER, Note::InstallsSnapshot);
        self.stats.snapshot = Some(direction);
        Ok(())
    }

    /// Makes each of `members` purge every Raft entry that a stopped member can have received, and
    /// at least one more.
    async fn purge_current_entries(&self, members: &[usize]) -> Result<(), String> {
        let url = |index: &usize| self.cluster.borrow()[*index].client_url.clone();
        let data = |index: usize| self.cluster.borrow()[index].data_dir.clone();
        let urls: Vec<_> = members.iter().map(url).collect();
        let missed_index = operator::pad_log(&urls, 0).await?;
        let mut entries = 0;
        for &index in members {
            loop {
                // The checkers need the whole Raft log, but a replaced member may lack its start.
                for &member in members {
                    logs::archive(&data(member))?;
                }
                if entries >= PADDING_ENTRIES_MIN
                    && logs::segment_starts(&data(index))?.last() > Some(&missed_index)
                {
                    break;
                }
                if entries == PADDING_ENTRIES_MAX {
                    let name = self.cluster.borrow()[index].name.clone();
                    return Err(format!(
                        "{name} started no new WAL segment in {entries} MiB"
                    ));
                }
                // The member must have caught up before its segments are listed again.
                operator::pad_log(&urls, PADDING_BYTES).await?;
                until("reading", async || operator::read(&url(&index)).await).await?;
                entries += 1;
            }
        }
        for &index in members {
            let description = format!("waiting for {} to purge", data(index).display());
            until(&description, async || {
                // Defragmentation writes a checkpoint, which releases the earlier segments.
                operator::defragment(&url(&index)).await?;
                match logs::segment_starts(&data(index))?.first() > Some(&missed_index) {
                    true => Ok(()),
                    false => Err(format!("its WAL still has entry {missed_index}")),
                }
            })
            .await?;
        }
        Ok(())
    }
}
