//! Reports changes of the applied state to the driver, which is the server or simulator that runs
//! this node.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;

use super::context::Context;
use crate::primitives::types::{MemberId, Revision};
use crate::protocol::interface::Output;
use crate::state::apply::State;

/// Reports changes of the applied state to the server or simulator that runs this node. Remembers
/// the values that it last reported.
#[derive(Debug)]
pub(super) struct Announcer {
    /// The store's revision and compact revision at the time when [`Output::StoreAdvanced`] was
    /// last emitted.
    revisions: (Revision, Revision),
    lists: Lists,
}

/// The member and alarm lists for [`Status`](super::Status). A list is rebuilt only when it
/// changes, so building a `Status` only needs to clone the `Arc`s.
#[derive(Debug, Default)]
pub(super) struct Lists {
    pub(super) members: Arc<Vec<pb::Member>>,
    pub(super) removed: Arc<Vec<MemberId>>,
    pub(super) alarms: Arc<Vec<pb::AlarmMember>>,
}

impl Announcer {
    /// Creates the announcer, which reports changes of the applied state to the code that runs this
    /// node. Emits the initial list of peers as an [`Output::Peers`].
    pub(super) fn new(cx: &mut Context) -> Self {
        let mut announcer = Self {
            revisions: revisions(&cx.state),
            lists: Lists::default(),
        };
        announcer.on_alarms_changed(cx);
        announcer.on_members_changed(cx);
        announcer
    }

    pub(super) fn lists(&self) -> &Lists {
        &self.lists
    }

    pub(super) fn on_members_changed(&mut self, cx: &mut Context) {
        let membership = &cx.state.membership;
        self.lists.members = Arc::new(membership.to_proto());
        self.lists.removed = Arc::new(membership.removed().collect());
        let peers = membership.peers_of(cx.config.member);
        cx.out.push(Output::Peers(peers));
    }

    pub(super) fn on_alarms_changed(&mut self, cx: &Context) {
        let alarms = cx.state.alarms.iter();
        let alarms = alarms.map(|&(member_id, alarm)| pb::AlarmMember { member_id, alarm });
        self.lists.alarms = Arc::new(alarms.collect());
    }

    /// Emits [`Output::StoreAdvanced`], which wakes the watches, if the revision or compact
    /// revision has changed since the last call.
    pub(super) fn announce_store(&mut self, cx: &mut Context) {
        let current = revisions(&cx.state);
        if current != self.revisions {
            self.revisions = current;
            cx.out.push(Output::StoreAdvanced);
        }
    }

    pub(super) fn check(&self, cx: &Context) {
        let (lists, state) = (&self.lists, &cx.state);
        assert_eq!(self.revisions, revisions(state), "revisions_are_announced");
        assert_eq!(
            *lists.members,
            state.membership.to_proto(),
            "members_are_announced"
        );
        assert!(
            state.membership.removed().eq(lists.removed.iter().copied()),
            "removals_are_announced"
        );
        let alarms = lists.alarms.iter().map(|it| (it.member_id, it.alarm));
        assert!(
            alarms.eq(state.alarms.iter().copied()),
            "alarms_are_announced"
        );
    }
}

fn revisions(state: &State) -> (Revision, Revision) {
    (state.store.revision(), state.store.compact_revision())
}
