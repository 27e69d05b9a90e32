//! Polls each member's status during a run. The HTML report shows the results. They are also used
//! to decide when to start or end a fault that waits for a condition in the cluster.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorate_sim::case::plan::Field;
use quorate_sim::runtime::record::Position;
use quorate_sim_clients::plan::ClusterView;
use quorate_sim_clients::recorder::member_client;

use super::journal::{Journal, JournalEvent, MemberStatus};
use crate::cluster::{Cluster, State};

/// The interval between status requests to one member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for a status request. If a member does not respond in time, its status is recorded
/// as unknown.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);

/// Holds the latest status of each member, or `None` where the last poll failed.
pub(super) struct StatusPoller {
    latest: RefCell<Vec<Option<MemberStatus>>>,
}

impl StatusPoller {
    pub(super) fn new(members: usize) -> Self {
        Self {
            latest: RefCell::new(vec![None; members]),
        }
    }

    /// Polls one member's status until the task is aborted. Records each status change in
    /// `journal`, the run's event log.
    pub(super) async fn poll(
        self: Rc<Self>,
        cluster: Rc<RefCell<Cluster>>,
        journal: Rc<Journal>,
        index: usize,
    ) {
        let url = cluster.borrow()[index].client_url.clone();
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
                    let name = cluster.borrow()[index].name.clone();
                    journal.record(Some(&name), JournalEvent::Status(member_status));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the highest term in the members' latest statuses.
    pub(super) fn term(&self) -> u64 {
        let statuses = self.latest.borrow();
        let terms = statuses.iter().flatten().map(|it| it.position.term);
        terms.max().unwrap_or(0)
    }

    /// Returns the index of the member that leads in the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let statuses = self.latest.borrow();
        let leads = |(index, member_status): (usize, &Option<MemberStatus>)| {
            let position = member_status.as_ref()?.position;
            position.leads.then_some((position.term, index))
        };
        let newest = statuses.iter().enumerate().filter_map(leads).max();
        newest.map(|(_, index)| index)
    }

    /// Returns the ID that a member reported in its latest status.
    pub(super) fn id(&self, index: usize) -> Option<u64> {
        self.latest(index).map(|member_status| member_status.id)
    }

    fn latest(&self, index: usize) -> Option<MemberStatus> {
        self.latest.borrow().get(index).copied().flatten()
    }
}

/// The view of the cluster against which a fault's start and end conditions are evaluated. For each
/// member, it has the last polled status and whether the member's process is running.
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
            Field::Voters => Some(self.cluster.len() as i64),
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
            // The `Status` RPC reports neither the last index of the Raft log nor the last fsynced
            // index, so the commit index approximates both.
            Field::Committed | Field::Last | Field::Durable => position.committed as i64,
            _ => return None,
        })
    }

    fn leader(&self) -> Option<usize> {
        self.poller.leader()
    }
}
