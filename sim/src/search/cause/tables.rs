//! Compares a member's leases, alarms and member list with the committed log at any index. The
//! checkers of a normal run do so only when the member has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use quorate_core::files::checkpoint::Contents;
use quorate_core::machine::node::Node;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::leasepb::Lease;
use quorate_proto::{decode, etcdserverpb as pb};

use crate::engine::check::Violation;
use crate::engine::check::ledger::Ledger;
use crate::engine::check::metadata::Metadata;
use crate::engine::check::show;
use crate::engine::world::Reference;

/// The replicated state outside the key-value store, as found in a node or in a checkpoint.
pub(super) struct Tables {
    index: u64,
    /// `None` while a request is partly applied, because the table is then ahead of `index`.
    leases: Option<BTreeMap<i64, Lease>>,
    alarms: BTreeSet<(u64, i32)>,
    members: Vec<pb::Member>,
    removed: BTreeSet<MemberId>,
}

/// One of the [`Tables`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    Leases,
    Alarms,
    Members,
}

impl Tables {
    pub(super) fn of_node(node: &Node) -> Self {
        let status = node.status();
        let leases = || node.leases().map(|it| (it.id, it)).collect();
        Self {
            index: node.applied().0,
            leases: (!node.is_mid_request()).then(leases),
            alarms: status.alarms.iter().map(alarm_key).collect(),
            members: status.members.to_vec(),
            removed: status.removed.iter().copied().collect(),
        }
    }

    pub(super) fn of_checkpoint(contents: Contents) -> Self {
        let members = contents.members.into_iter().map(|it| pb::Member {
            id: it.id.0,
            name: it.name,
            peer_urls: it.peer_urls,
            client_urls: it.client_urls,
            is_learner: it.is_learner,
        });
        Self {
            index: contents.consistent_index.0,
            leases: Some(contents.leases.into_iter().map(|it| (it.id, it)).collect()),
            alarms: contents.alarms.iter().map(alarm_key).collect(),
            members: members.collect(),
            removed: contents.members_removed.into_iter().collect(),
        }
    }

    /// Returns the first table that differs from the committed log, and the difference.
    pub(super) fn check(
        &self,
        member: MemberId,
        reference: Reference<'_>,
    ) -> Result<(), (Table, Violation)> {
        let index = self.index;
        // The initial members join one entry at a time.
        let initial = reference.history.at(0).voters.len() as u64;
        if !(initial..=reference.ledger.last()).contains(&index) {
            return Ok(());
        }
        let wrong = |table, what: &str, difference: Option<String>| {
            difference.map_or(Ok(()), |difference| {
                let member = show::member(member);
                let detail =
                    format!("{member} has the wrong {what} at index {index}: {difference}");
                Err((table, Violation::new("state.content", detail)))
            })
        };
        let metadata = Metadata::at(reference.ledger, index);
        let leases = self.leases.as_ref();
        let leases = leases.and_then(|it| compare(it, &metadata.leases));
        wrong(Table::Leases, "lease table", leases)?;
        let alarms = compare(&self.alarms, &alarms_at(reference.ledger, index));
        wrong(Table::Alarms, "alarms", alarms)?;

        let expected = reference.history.at(index);
        let removed = compare(&self.removed, &expected.removed().collect());
        wrong(Table::Members, "removed members", removed)?;
        let learners = self.members.iter().filter(|it| it.is_learner);
        let learners = learners.map(|it| MemberId(it.id)).collect();
        let learners = compare(&learners, &expected.learners);
        wrong(Table::Members, "learners", learners)?;
        let urls = |it: &pb::Member| (MemberId(it.id), it.peer_urls.clone());
        let urls = self.members.iter().map(urls).collect();
        let urls = compare(&urls, reference.addresses.at(index));
        wrong(Table::Members, "members or peer URLs", urls)?;
        let attributes = self.members.iter().find_map(|it| {
            let published = metadata.attributes.get(&it.id)?;
            let expected = (&published.name, &published.client_urls);
            compare(&(&it.name, &it.client_urls), &expected)
        });
        wrong(Table::Members, "member attributes", attributes)
    }
}

fn compare<T: Debug + PartialEq>(found: &T, expected: &T) -> Option<String> {
    (found != expected).then(|| format!("{found:?}, but the committed log gives {expected:?}"))
}

fn alarm_key(alarm: &pb::AlarmMember) -> (u64, i32) {
    (alarm.member_id, alarm.alarm)
}

fn alarms_at(ledger: &Ledger, index: u64) -> BTreeSet<(u64, i32)> {
    let mut alarms = BTreeSet::new();
    for committed in (1..=index).map_while(|index| ledger.get(index)) {
        let Some((_, Ok(Response::Alarm(response)))) = &committed.applied else {
            continue;
        };
        let request = decode::<pb::InternalRaftRequest>(committed.entry.payload()).ok();
        let action = request.and_then(|it| it.alarm).map(|it| it.action());
        for alarm in response.alarms.iter().map(alarm_key) {
            match action {
                Some(AlarmAction::Activate) => _ = alarms.insert(alarm),
                Some(AlarmAction::Deactivate) => _ = alarms.remove(&alarm),
                _ => {}
            }
        }
    }
    alarms
}
