//! Asynchronous WAL reads for lagging followers, which need entries that were evicted from the
//! in-memory cache.

use quorate_proto::raftpb;

use super::{Consensus, convert};
use crate::primitives::types::{Index, MemberId};
use crate::protocol::interface::Output;

impl Consensus {
    /// Requests a WAL read for each range of entries that a follower needs and that is no longer in
    /// the in-memory cache.
    pub(crate) fn request_old_entries(&mut self, out: &mut Vec<Output>) {
        for request in self.raw.mut_store().take_read_requests() {
            out.push(Output::ReadEntries {
                first: Index(request.first),
                last: Index(request.last),
                bytes_max: request.bytes_max,
            });
            self.fetch_context = Some(request.context);
        }
    }

    /// Makes `follower` get a snapshot if the `checkpoint` includes its next entry. A leader would
    /// otherwise keep offering that entry.
    pub(crate) fn prefer_snapshot(&mut self, follower: MemberId, checkpoint: Index) {
        let raft = &self.raw.raft;
        if let Some(next) = raft.prs().get(follower.0).map(|it| it.next_idx)
            && self.is_leader()
            && next <= checkpoint.0
            && next <= raft.raft_log.applied
        {
            let log = self.raw.mut_store();
            log.shrink(next, 0);
            log.compact_before(next + 1);
        }
    }

    /// Passes the result of a WAL read to raft-rs.
    pub(crate) fn on_entries_read(&mut self, first: Index, entries: Vec<raftpb::Entry>) {
        let mut converted = Vec::with_capacity(entries.len());
        for entry in entries {
            let expected = first.0 + converted.len() as u64;
            match convert::entry_in(entry) {
                Ok(entry) if entry.index == expected => converted.push(entry),
                _ => break,
            }
        }
        // Drop any entry whose term no longer matches the Raft log. Such an entry was overwritten
        // while the WAL read was in progress.
        converted
            .retain(|entry| raft::Storage::term(self.raw.store(), entry.index) == Ok(entry.term));
        if converted.is_empty() {
            let is_purged = first < self.retained_from;
            let first_retained = if is_purged {
                self.retained_from.0
            } else {
                u64::MAX
            };
            self.raw.mut_store().compact_before(first_retained);
        }
        self.raw.mut_store().on_fetched(converted);
        if let Some(context) = self.fetch_context.take() {
            self.raw.on_entries_fetched(context);
        }
        self.reseed();
    }
}
