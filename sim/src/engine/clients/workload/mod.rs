//! The simulated clients and watchers, and the requests that they generate.

pub(crate) mod auth;
mod bulk;
pub(crate) mod call;
pub(crate) mod client;
pub mod generator;
mod sampling;
mod sessions;
mod side_watch;
pub(crate) mod watcher;

use quorate_core::primitives::types::MemberId;
use quorate_core::state::auth::Identity;

use crate::case::load::{Load, Target, Work};
use crate::engine::world::machine::Process;
use crate::runtime::random::{Purpose, Stream};
use auth::ROOT;
use client::Client;
use watcher::Watcher;

/// The clients and watchers of a run.
pub(crate) struct Workload {
    pub(crate) clients: Vec<Client>,
    pub(crate) watchers: Vec<Watcher>,
    /// Randomness for the time that clients take to download a backup.
    pub(crate) backup_stream: Stream,
}

impl Workload {
    pub(crate) fn new(seed: u64, load: &Load) -> Self {
        let (mut clients, mut watchers) = (Vec::new(), Vec::new());
        for group in &load.groups {
            for _ in 0..group.clients {
                match group.work {
                    Work::Watch(work) => {
                        watchers.push(Watcher::new(seed, watchers.len() as u64, group, work))
                    }
                    _ => clients.push(Client::new(seed, clients.len() as u64, group)),
                }
            }
        }
        Self {
            clients,
            watchers,
            backup_stream: Stream::new(seed, Purpose::Backup, 1),
        }
    }

    /// Returns the user name and auth revision to attach to a request from `client`. `process` is
    /// the member that receives the request, and its current auth state is used. The identity is
    /// empty if auth is disabled or the client is anonymous.
    pub(crate) fn identity(&self, process: &Process, client: usize) -> Identity {
        let rules = process.node.auth().rules();
        let client = self.clients.get(client);
        let with_user = client.filter(|it| it.group.work.has_users());
        let user = with_user.map_or(ROOT, |client| client.user);
        if !rules.is_enabled() || user.is_empty() {
            return Identity::default();
        }
        Identity {
            user: user.to_owned(),
            revision: rules.revision(),
        }
    }

    /// Creates or resets the watcher that checks whether `member` delivers events after the faults
    /// end. This watcher connects only to `member`. Returns its index in `watchers`.
    pub(crate) fn start_probe_watcher(&mut self, seed: u64, member: MemberId) -> usize {
        let is_probe = |watcher: &Watcher| watcher.probed_member == Some(member);
        let number = self.watchers.iter().position(is_probe).unwrap_or_else(|| {
            let number = self.watchers.len();
            self.watchers
                .push(Watcher::probe(seed, number as u64, member));
            number
        });
        self.watchers[number].reset_probe();
        number
    }

    /// Call this when `member` is removed from the cluster. To test liveness, the simulator lets
    /// one watcher connect only to `member`. This method frees that watcher to connect to other
    /// members.
    pub(crate) fn unpin_probe_watcher(&mut self, member: MemberId) {
        for watcher in &mut self.watchers {
            watcher.unpin(member);
        }
    }

    /// Returns whether `member` has passed the watch liveness check: after the faults end, a
    /// dedicated watcher on the member must receive an event. Also returns `true` if the member has
    /// no such watcher.
    pub(crate) fn has_delivered_watch_event(&self, member: MemberId) -> bool {
        let mut watchers = self.watchers.iter();
        watchers.all(|it| it.probed_member != Some(member) || it.events > 0)
    }
}

/// Chooses the member that the client or watcher with this number connects to.
fn choose_member(
    target: Target,
    number: usize,
    mut members: Vec<MemberId>,
    leader: Option<MemberId>,
    stream: &mut Stream,
) -> MemberId {
    match (target, leader) {
        (Target::Each, _) => return members[number % members.len()],
        (Target::Leader, Some(leader)) => return leader,
        (Target::Follower, Some(leader)) if members.len() > 1 => members.retain(|it| *it != leader),
        _ => {}
    }
    *stream.pick(&members)
}
