//! Fuzzes one cluster of etcd and Quorate members.
//!
//! Calls are sent in batches called rounds, and each call goes to one member. No member may crash,
//! and all members must have the same data at the end of a round. Leadership rotates between
//! rounds.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use super::calls::{Call, MEMBER_ID_PLACEHOLDER};
use super::client::{Client, is_transport_error};
use super::known_differences::{self, Outcome};
use super::pair::{added_member_id, substitute_member_id};
use super::schema::Method;
use super::{Difference, Harness, Stats, state};
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::Cluster;
use quorate_testkit::retry::until;

/// The timeout for all members to converge on the same data.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the fuzzer's calls to one cluster that has both etcd and Quorate members.
pub(super) struct MixedCluster<'a> {
    directory: &'a Path,
    methods: &'a BTreeMap<String, Method>,
    /// The server that each member runs, alternating between etcd and Quorate.
    servers: Vec<Server>,
    running: Option<Running>,
    /// The index of the member that will be the leader during the next batch of calls.
    leader: usize,
    stats: Stats,
}

struct Running {
    cluster: Cluster,
    /// Holds the members' data and log output, which are deleted on drop.
    _directory: TempDir,
    names: Vec<String>,
    clients: Vec<Client>,
    added_member_id: u64,
}

impl<'a> MixedCluster<'a> {
    pub(super) fn new(
        directory: &'a Path,
        methods: &'a BTreeMap<String, Method>,
        servers: [Server; 2],
        members: usize,
    ) -> Self {
        Self {
            directory,
            methods,
            servers: servers.into_iter().cycle().take(members).collect(),
            running: None,
            leader: 0,
            stats: Stats::default(),
        }
    }

    async fn prepare_round(&mut self, with_auth: bool) -> Result<Running, String> {
        if let Some(mut running) = self.running.take()
            && running.cluster.check_alive().is_ok()
            && running.begin_round(self.leader, with_auth).await.is_ok()
        {
            return Ok(running);
        }
        let directory = TempDir::new_in(self.directory).map_err(|error| error.to_string())?;
        let servers = self.servers.iter().zip(1..);
        let members = servers.map(|(it, number)| it.member(directory.path(), number, None));
        let cluster = Cluster::from_members(members).serving().await?;
        let clients: Result<_, _> = cluster
            .client_urls()
            .iter()
            .map(|url| Client::new(url))
            .collect();
        let mut running = Running {
            names: cluster.names(),
            clients: clients?,
            added_member_id: MEMBER_ID_PLACEHOLDER,
            cluster,
            _directory: directory,
        };
        running.begin_round(self.leader, with_auth).await?;
        Ok(running)
    }

    /// Handles a `member` that exited after `calls[index]` was sent. Reports the exit as a test
    /// failure (a `Difference`), unless a known etcd bug explains it.
    async fn classify_exit(
        &mut self,
        calls: &[Call],
        index: usize,
        member: usize,
        output: String,
    ) -> Result<Option<Difference>, String> {
        let call = &calls[index];
        let name = self.servers[member].name.clone();
        let exit = Outcome::Exited(output);
        let was_sent_to_etcd = self.servers[call.member % self.servers.len()].is_etcd();
        if self.servers[member].is_etcd() && was_sent_to_etcd {
            let alive = Outcome::Succeeded(String::new());
            if let Some(reason) =
                known_differences::reason(call, &self.methods[&call.method], &exit, &alive)
            {
                *self.stats.accepted.entry(reason).or_default() += 1;
                // `call` can trigger a known etcd bug, which would explain the exit. However, the
                // real cause could be an earlier call that was sent to another member. To rule that
                // out, replay the earlier calls without `call`.
                return Box::pin(self.replay(&calls[..index])).await;
            }
        }
        Ok(Some(Difference {
            call_count: index + 1,
            description: format!("member {} ({name}) exited unexpectedly", member + 1),
            outcomes: [
                exit.to_string(),
                "the other members are still running".to_owned(),
            ],
        }))
    }
}

impl Running {
    /// Clears the cluster's data, transfers leadership to member `leader`, and enables
    /// authentication if requested.
    async fn begin_round(&mut self, leader: usize, with_auth: bool) -> Result<(), String> {
        self.disable_auth().await?;
        api::transfer_leadership(&self.cluster, &self.names[leader]).await?;
        self.added_member_id = MEMBER_ID_PLACEHOLDER;
        let revision = state::clear(&mut self.clients[leader]).await?;
        state::advance_revision(&mut self.clients[leader], revision, revision + 1).await?;
        if with_auth {
            state::enable_auth(&mut self.clients[leader]).await?;
        }
        let tokens = self.clients[leader].tokens.clone();
        for client in &mut self.clients {
            client.tokens.clone_from(&tokens);
        }
        Ok(())
    }

    /// Disables authentication, because the readiness checks in [`Cluster`] send no auth token.
    async fn disable_auth(&mut self) -> Result<(), String> {
        state::disable_auth(&mut self.clients[0]).await?;
        for client in &mut self.clients {
            client.tokens.clear();
        }
        Ok(())
    }

    /// Waits until all members have the same data, by comparing text dumps of their state. Returns
    /// `None` once the dumps are equal. If two members' dumps still differ when the wait times out,
    /// returns the first differing line from each of them.
    async fn wait_for_convergence(
        &mut self,
        methods: &BTreeMap<String, Method>,
    ) -> Result<Option<[String; 2]>, String> {
        let mut last = None;
        let agreed = until("waiting for the members to converge", async || {
            let mut states = Vec::new();
            for client in &mut self.clients {
                states.push(state::dump(client, methods, 0).await?);
            }
            let named = |index: usize, line: &str| format!("{}: {line}", self.names[index]);
            last = (1..states.len()).find_map(|index| {
                let (first, other) = state::first_difference(&states[0], &states[index])?;
                Some([named(0, first), named(index, other)])
            });
            last.is_none().then_some(()).ok_or_else(String::new)
        });
        match tokio::time::timeout(CONVERGENCE_TIMEOUT, agreed).await {
            Ok(Ok(())) => Ok(None),
            _ if last.is_some() => Ok(last),
            _ => Err("a member is not responding".to_owned()),
        }
    }
}

impl Harness for MixedCluster<'_> {
    async fn replay(&mut self, calls: &[Call]) -> Result<Option<Difference>, String> {
        let with_auth = calls.iter().any(|call| call.user.is_some());
        let mut running = self.prepare_round(with_auth).await?;
        for (index, call) in calls.iter().enumerate() {
            let target = call.member % running.clients.len();
            let message = substitute_member_id(call, running.added_member_id);
            let response = running.clients[target]
                .call_as(call.user, &call.method, message)
                .await;
            if let Err(status) = &response {
                let message = status.message().to_owned();
                *self.stats.rejections.entry(message).or_default() += 1;
            }
            if is_transport_error(&response) {
                running.cluster.wait_for_crash().await;
            }
            if let Some((exited, output)) = running.cluster.first_exit() {
                drop(running);
                return self.classify_exit(calls, index, exited, output).await;
            }
            if let (Ok(messages), "Cluster/MemberAdd") = (&response, call.method.as_str()) {
                let added = messages.first().cloned().unwrap_or_default();
                running.added_member_id = added_member_id(added);
            }
        }
        let divergence = running.wait_for_convergence(self.methods).await;
        if let Some((exited, output)) = running.cluster.first_exit() {
            drop(running);
            let last = calls.len().saturating_sub(1);
            return self.classify_exit(calls, last, exited, output).await;
        }
        let divergence = divergence?;
        if divergence.is_none() {
            self.running = Some(running);
        }
        Ok(divergence.map(|states| Difference {
            call_count: calls.len(),
            description: "the members' data differs".to_owned(),
            outcomes: states,
        }))
    }

    fn rotate_leader(&mut self) {
        self.leader = (self.leader + 1) % self.servers.len();
    }

    /// Restarts the members one at a time, and compares their data after each restart.
    async fn finish(&mut self) -> Result<Option<Difference>, String> {
        let Some(mut running) = self.running.take() else {
            return Ok(None);
        };
        running.disable_auth().await?;
        for name in running.names.clone() {
            running.cluster.stop_member(&name).await?;
            running.cluster.start_member(&name).await?;
            if let Some(states) = running.wait_for_convergence(self.methods).await? {
                return Ok(Some(Difference {
                    call_count: 0,
                    description: format!("{name} has different data after a restart"),
                    outcomes: states,
                }));
            }
        }
        Ok(None)
    }

    fn stats(&self) -> &Stats {
        &self.stats
    }
}
