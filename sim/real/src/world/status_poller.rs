//! What members say of themselves while the run goes on: triggers of faults wait for it, and the page shows it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorate_sim::plan::Field;
use quorate_sim::record::Position;
use quorate_sim_clients::plan::ClusterView;
use quorate_sim_clients::recorder::member_client;

use super::journal::{Journal, JournalEvent, MemberStatus};
use crate::cluster::{Cluster, State};

/// Between two questions.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A member that takes longer says nothing.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);

/// The last answer of each member.
pub(super) struct StatusPoller {
    latest: RefCell<Vec<Option<MemberStatus>>>,
}

impl StatusPoller {
    pub(super) fn new(members: usize) -> Self {
        Self {
            latest: RefCell::new(vec![None; members]),
        }
    }

    /// Asks a member again and again, until the run ends.
    pub(super) async fn poll(
        self: Rc<Self>,
        cluster: Rc<RefCell<Cluster>>,
        journal: Rc<Journal>,
        index: usize,
    ) {
        let url = cluster.borrow().client_url(index);
        let client = member_client(&url, STATUS_TIMEOUT);
        let mut previous = None;
        loop {
            let status = client.status().await.ok();
            let member_status = status.and_then(|status| {
                let header = status.header.as_ref()?;
                Some(MemberStatus {
                    id: header.member_id,
                    leader: status.leader,
                    revision: header.revision,
                    position: Position {
                        term: status.raft_term,
                        committed: status.raft_index,
                        applied: status.raft_applied_index,
                        leads: status.leader == header.member_id,
                    },
                })
            });
            self.latest.borrow_mut()[index] = member_status;
            if member_status != previous {
                previous = member_status;
                if let Some(member_status) = member_status {
                    let name = cluster.borrow().name(index).to_owned();
                    journal.record(Some(&name), JournalEvent::Status(member_status));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The id of a member, as it says itself.
    pub(super) fn id(&self, index: usize) -> Option<u64> {
        self.latest(index).map(|member_status| member_status.id)
    }

    fn latest(&self, index: usize) -> Option<MemberStatus> {
        self.latest.borrow().get(index).copied().flatten()
    }
}

/// What is seen of a cluster at a moment.
pub(super) struct PolledView<'a> {
    pub(super) poller: &'a StatusPoller,
    pub(super) cluster: &'a Cluster,
}

impl ClusterView for PolledView<'_> {
    fn of_cluster(&self, field: Field) -> Option<i64> {
        let statuses = self.poller.latest.borrow();
        let statuses = statuses.iter().flatten();
        match field {
            Field::Committed => statuses
                .map(|member_status| member_status.position.committed as i64)
                .max(),
            Field::Revision => statuses.map(|member_status| member_status.revision).max(),
            Field::Leads => Some(i64::from(self.leader().is_some())),
            Field::Voters => Some(self.cluster.size() as i64),
            _ => None,
        }
    }

    fn of_member(&self, member: usize, field: Field) -> Option<i64> {
        if field == Field::Runs {
            return Some(i64::from(self.cluster.state(member) != State::Down));
        }
        let member_status = self.poller.latest(member)?;
        let position = member_status.position;
        Some(match field {
            Field::Term => position.term as i64,
            Field::Applied => position.applied as i64,
            Field::Revision => member_status.revision,
            Field::Leads => i64::from(position.leads),
            // From outside a log is seen as far as it is committed.
            Field::Committed | Field::Last | Field::Durable => position.committed as i64,
            _ => return None,
        })
    }

    fn leader(&self) -> Option<usize> {
        let statuses = self.poller.latest.borrow();
        let leads = |(index, member_status): (usize, &Option<MemberStatus>)| {
            let position = member_status.as_ref()?.position;
            position.leads.then_some((position.term, index))
        };
        let newest = statuses.iter().enumerate().filter_map(leads).max();
        newest.map(|(_, index)| index)
    }
}
