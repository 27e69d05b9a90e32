//! The committed Raft log of a run, and the reference model that has applied all of it.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::testing::Random;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::raftpb::Entry;
use quorate_sim_threads::scheduler::exercises;

use crate::model::Model;

/// The term of all entries of the script.
pub(super) const TERM: u64 = 2;
/// The index of the last entry that bootstraps the cluster. The script follows it.
pub(super) const BOOTSTRAP_INDEX: usize = 2;
/// The user whose permissions change.
pub(super) const USER: &str = "user";
const ROOT: &str = "root";
const LEASE: i64 = 7;

type Change = pb::InternalRaftRequest;
/// The shortest and the longest length of a value.
type Lengths = (usize, usize);

pub(super) struct Script {
    pub(super) keys: Keys,
    pub(super) model: Model,
    entries: Vec<Entry>,
    /// The store's revisions at each log index.
    pub(super) states: Vec<State>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) revision: i64,
    pub(super) compacted: i64,
}

/// The size of a run's key space.
#[derive(Clone, Copy)]
pub(super) struct Keys(usize);

impl Script {
    pub(super) fn new(random: &mut Random) -> Self {
        // Most runs are small, because the core's batches are tiny in this build. A few are large,
        // for the limits that this build does not lower.
        let (keys, length) = match random.below(32) {
            0 => (300, 12),
            _ => (4 << random.below(4), 20 + random.below(30)),
        };
        let model = Model::new(1);
        let mut script = Self {
            keys: Keys(keys),
            states: vec![State::of(&model); BOOTSTRAP_INDEX + 1],
            model,
            entries: Vec::new(),
        };
        if random.below(3) == 0 && exercises("auth") {
            auth_setup().into_iter().for_each(|it| script.push(it));
        }
        let has_auth = !script.entries.is_empty();
        // With a fixed length, chunks of different records have the same size and number of rows.
        let lengths = [(4, 12), (4, 64), (4, 400), (60, 60), (300, 300)];
        let (compactions, value_bytes) = (random.below(5), lengths[random.below(lengths.len())]);
        script.push(request(|it| {
            it.txn = Some(puts(
                0..keys,
                (value_bytes.0, value_bytes.0.max(64)),
                random,
            ))
        }));
        for _ in 0..length {
            let change = match random.below(16) {
                kind if kind < compactions => script.compaction(random),
                4..=6 if random.below(2) == 0 => auth_change(random, has_auth),
                7 => script.lease_change(),
                _ => script.write(random, value_bytes),
            };
            script.push(change);
        }
        script
    }

    pub(super) fn last_index(&self) -> usize {
        self.states.len() - 1
    }

    /// Returns the entries after index `previous`, up to and including index `last`.
    pub(super) fn entries(&self, previous: usize, last: usize) -> Vec<Entry> {
        self.entries[previous - BOOTSTRAP_INDEX..last - BOOTSTRAP_INDEX].to_vec()
    }

    fn push(&mut self, change: Option<Change>) {
        let index = self.states.len() as u64;
        let header = Some(pb::RequestHeader {
            id: index,
            username: ROOT.to_owned(),
            auth_revision: self.model.auth_at(index).revision,
        });
        let payload = change.map(|change| Change { header, ..change }.encode_to_vec());
        let entry = Entry::normal(TERM, index, payload.unwrap_or_default().into());
        self.model.apply(&entry);
        self.entries.push(entry);
        self.states.push(State::of(&self.model));
    }

    fn compaction(&self, random: &mut Random) -> Option<Change> {
        let revision = self.model.revision() - random.below(5).saturating_sub(2) as i64;
        let compaction = pb::CompactionRequest {
            revision: revision.max(1),
            physical: false,
        };
        request(|it| it.compaction = Some(compaction)).filter(|_| exercises("compaction"))
    }

    fn lease_change(&self) -> Option<Change> {
        request(|it| match self.model.leases().next() {
            Some(id) => it.lease_revoke = Some(pb::LeaseRevokeRequest { id }),
            None => it.lease_grant = Some(pb::LeaseGrantRequest { id: LEASE, ttl: 60 }),
        })
    }

    fn write(&self, random: &mut Random, value_bytes: Lengths) -> Option<Change> {
        let first = random.below(self.keys.0);
        let end = first + 1 + random.below(self.keys.0 - first);
        let delete = |first, end| pb::DeleteRangeRequest {
            key: key(first),
            range_end: key(end),
            prev_kv: false,
        };
        let lease = self.model.leases().next().unwrap_or(0);
        request(|it| match random.below(8) {
            0 => it.delete_range = Some(delete(first, end)),
            1 | 2 => it.put = Some(put(first, value_bytes, lease, random)),
            kind => {
                let mut txn = puts(first..end, value_bytes, random);
                for operation in &mut txn.success {
                    if let Some(Request::RequestPut(put)) = &mut operation.request {
                        put.lease = lease;
                    }
                }
                if kind == 3 {
                    let deletion = operation(Request::RequestDeleteRange(delete(0, first)));
                    txn.success.insert(random.below(end - first), deletion);
                } else if kind == 4 {
                    txn.compare
                        .push(self.keys.compare(random, self.model.revision()));
                } else if kind == 5 {
                    // A range makes the transaction release the store's lock between two writes.
                    let (key, range_end) = self.keys.range(random);
                    let range = pb::RangeRequest {
                        key,
                        range_end,
                        ..Default::default()
                    };
                    let range = operation(Request::RequestRange(range));
                    txn.success.insert(random.below(end - first), range);
                }
                it.txn = Some(txn);
            }
        })
    }
}

impl State {
    fn of(model: &Model) -> Self {
        Self {
            revision: model.revision(),
            compacted: model.compacted(),
        }
    }
}

impl Keys {
    /// Returns the `key` and `range_end` of a single key, of some keys or of all keys.
    pub(super) fn range(self, random: &mut Random) -> (Bytes, Bytes) {
        let first = random.below(self.0);
        match random.below(5) {
            0 => (key(first), Bytes::new()),
            1 => (key(first), key(first + 1 + random.below(self.0))),
            _ => (key(0), key(self.0)),
        }
    }

    /// Returns a comparison that is usually true, and therefore visits its whole range.
    pub(super) fn compare(self, random: &mut Random, revision: i64) -> pb::Compare {
        let (key, range_end) = self.range(random);
        pb::Compare {
            key,
            range_end,
            target: CompareTarget::Mod as i32,
            result: CompareResult::Less as i32,
            target_union: Some(TargetUnion::ModRevision(revision + random.below(4) as i64)),
        }
    }
}

pub(super) fn key(number: usize) -> Bytes {
    format!("k{number:03}").into()
}

pub(super) fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

fn request(fill: impl FnOnce(&mut Change)) -> Option<Change> {
    let mut change = Change::default();
    fill(&mut change);
    Some(change)
}

fn puts(keys: std::ops::Range<usize>, value_bytes: Lengths, random: &mut Random) -> pb::TxnRequest {
    let puts = keys.map(|number| Request::RequestPut(put(number, value_bytes, 0, random)));
    pb::TxnRequest {
        success: puts.map(operation).collect(),
        ..Default::default()
    }
}

/// Returns a put whose value is compressible or incompressible.
fn put(number: usize, value_bytes: Lengths, lease: i64, random: &mut Random) -> pb::PutRequest {
    let length = value_bytes.0 + random.below(value_bytes.1 - value_bytes.0 + 1);
    let alphabet = [2, 256][random.below(2)];
    pb::PutRequest {
        key: key(number),
        value: (0..length).map(|_| random.below(alphabet) as u8).collect(),
        lease,
        ..Default::default()
    }
}

/// Creates root and [`USER`], each with a role of the same name, and enables authentication.
fn auth_setup() -> Vec<Option<Change>> {
    let mut changes = Vec::new();
    for name in [ROOT, USER] {
        let add = pb::AuthUserAddRequest {
            name: name.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        let (user, role) = (name.into(), name.into());
        changes.extend([
            request(|it| it.auth_user_add = Some(add)),
            request(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: name.into() })),
            request(|it| {
                it.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role })
            }),
        ]);
    }
    changes.push(request(|it| {
        it.auth_enable = Some(pb::AuthEnableRequest {})
    }));
    changes
}

fn auth_change(random: &mut Random, has_auth: bool) -> Option<Change> {
    let (role, key, range_end) = (USER.into(), key(0), key(1 + random.below(2)));
    let change = request(|it| match random.below(6) {
        0 => it.auth_disable = Some(pb::AuthDisableRequest {}),
        1 => it.auth_enable = Some(pb::AuthEnableRequest {}),
        2 | 3 => {
            let revoke = pb::AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            };
            it.auth_role_revoke_permission = Some(revoke);
        }
        _ => {
            let perm = Some(Permission {
                key,
                range_end,
                ..Default::default()
            });
            let grant = pb::AuthRoleGrantPermissionRequest { name: role, perm };
            it.auth_role_grant_permission = Some(grant);
        }
    });
    change.filter(|_| has_auth)
}
