//! Starts a member on a WAL with entries that only etcd writes, as after a migration.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::files::wal;
use quorate_core::primitives::types::Term;
use quorate_core::protocol::interface::{Request, Write};
use quorate_core::state::apply::entry;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::membershippb::ClusterVersionSetRequest;
use quorate_proto::raftpb::{Entry, EntryType, HardState};

use super::administration::{LEARNER, is_serving, learner, succeed};
use super::tampering::rewrite_as_etcd;
use super::{Drill, step};
use crate::engine::check::outcome::Checked;
use crate::engine::recovery::solo::Solo;

/// A request of etcd's v2 API.
#[derive(Clone, PartialEq, prost::Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(string, tag = "4")]
    value: String,
    /// etcd encodes this field even if it is false.
    #[prost(bool, required, tag = "5")]
    is_directory: bool,
}

impl Drill<'_> {
    /// Replays the v2 requests of etcd 3.4. [`LEARNER`] must be a member.
    pub(super) fn replay_v2_entries(&mut self, solo: &mut Solo) -> Checked {
        let attributes = format!("/0/members/{:x}/attributes", LEARNER.0);
        let publish = v2("PUT", &attributes, r#"{"name":"old"}"#);
        if self.stream.chance(500_000) {
            // etcd can apply an entry to its `db` file before its WAL records the commit.
            succeed("a checkpoint", solo.request(Request::Checkpoint))?;
            let index = self.append(solo, &[publish], false)?[0].index;
            rewrite_as_etcd(&mut solo.machine.disk, |contents| {
                if contents.consistent_index.0 + 1 == index {
                    contents.consistent_index.0 = index;
                    contents.term = Term(0);
                }
            });
        } else {
            let (read, version) = (v2("QGET", "", ""), v2("PUT", "/0/version", "3.4.0"));
            self.append(solo, &[read, publish, version], true)?;
        }
        let startup = self.open(&mut solo.machine)?;
        step("replaying v2 entries", solo.start(startup))?;
        step(
            "replaying v2 entries",
            solo.wait_for("publish itself and upgrade", is_serving),
        )?;
        let is_named = learner(&solo.node().status()).is_some_and(|it| it.name == "old");
        self.expect(is_named, "a member's name from a v2 entry was lost")?;
        let has_empty_key = solo.node().view().get(b"").is_ok_and(|it| it.is_some());
        self.expect(!has_empty_key, "a v2 read was applied as a put")
    }

    /// Commits an entry that cannot be applied. The member must stop and name the entry, and must
    /// start again once the operator has skipped the entry.
    pub(super) fn skip_unsupported_entry(&mut self, solo: &mut Solo) -> Checked {
        let mut request = pb::InternalRaftRequest {
            id: u64::MAX,
            ..pb::InternalRaftRequest::default()
        };
        let kind = self.stream.below(4);
        match kind {
            0 => request.auth_user_add.get_or_insert_default().password = "plain".to_owned(),
            1 => {
                request.cluster_version_set = Some(ClusterVersionSetRequest {
                    ver: "99.0.0".to_owned(),
                })
            }
            _ => {}
        }
        let data = match kind {
            2 => v2("DELETE", "/1/key", ""),
            _ => request.encode_to_vec().into(),
        };
        if kind == 0 || kind == 2 {
            self.expect(
                entry::check(&data).is_err(),
                "an unsupported entry could be proposed",
            )?;
        }
        let unsupported = self.append(solo, &[data], true)?.remove(0);
        if self.stream.chance(500_000) {
            rewrite_as_etcd(&mut solo.machine.disk, |_| {});
        }
        let reason = match self.open(&mut solo.machine) {
            Ok(startup) => solo.start(startup).err().map(|error| error.to_string()),
            Err(refusal) => Some(refusal.detail),
        };
        let is_named = reason
            .as_ref()
            .is_some_and(|it| it.contains(&unsupported.index.to_string()));
        self.checks.expect("contract.output", is_named, || {
            format!(
                "a member did not stop at an unsupported entry: {unsupported:?} gave {reason:?}"
            )
        })?;

        solo.stop();
        let mut expected = self.open_wal(solo)?;
        let skipped = wal::skip_entry(
            &mut solo.machine.disk,
            &self.setup.wal_options(),
            &unsupported,
        );
        step("skip-entry", skipped)?;
        for entry in expected.iter_mut().filter(|it| **it == unsupported) {
            entry.data = None;
        }
        let is_right = self.open_wal(solo)? == expected;
        self.expect(is_right, "skip-entry did not remove exactly one payload")?;
        let startup = self.open(&mut solo.machine)?;
        step("a start after skip-entry", solo.start(startup))
    }

    /// Returns the entries in the WAL of the stopped member.
    fn open_wal(&self, solo: &Solo) -> Checked<Vec<Entry>> {
        let recovered = wal::recover(solo.machine.disk.clone(), self.setup.wal_options());
        Ok(step("reading the WAL", recovered)?.entries)
    }

    /// Stops the member, appends entries with these payloads to its WAL, and returns the entries.
    fn append(
        &mut self,
        solo: &mut Solo,
        payloads: &[Bytes],
        commits: bool,
    ) -> Checked<Vec<Entry>> {
        solo.stop();
        let mut startup = self.open(&mut solo.machine)?;
        let log = startup.wal_contents.take().unwrap_or_default();
        let last = log.snapshot_index.0 + log.entries.len() as u64;
        let entry = |(index, data): (u64, &Bytes)| Entry {
            r#type: Some(EntryType::EntryNormal as i32),
            term: log.hard_state.term,
            index,
            data: Some(data.clone()),
        };
        let entries: Vec<_> = (last + 1..).zip(payloads).map(entry).collect();
        let commit = last + payloads.len() as u64;
        let write = Write {
            entries: entries.clone(),
            hard_state: commits.then_some(HardState {
                commit,
                ..log.hard_state
            }),
            must_sync: true,
            ..Write::default()
        };
        step("appending to the WAL", startup.append_durably(vec![write]))?;
        Ok(entries)
    }
}

fn v2(method: &str, path: &str, value: &str) -> Bytes {
    let request = V2Request {
        method: method.to_owned(),
        path: path.to_owned(),
        value: value.to_owned(),
        is_directory: false,
    };
    request.encode_to_vec().into()
}
