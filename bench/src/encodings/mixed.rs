//! One cluster of etcd and Quorate members: each call goes to one of them, and all have to live, to apply it and to hold
//! the same afterwards. The leadership goes round.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;

use super::accepted::{self, Outcome};
use super::calls::{Call, GUEST};
use super::client::{Client, is_unanswered};
use super::pair::addressed;
use super::schema::Method;
use super::{Difference, Stage, Tally, state};
use crate::fleet::Fleet;
use crate::fleet::crew::Crew;
use quorate_sim_real::patience::until;
use quorate_sim_real::server::Server;

/// How long all members may take until they hold the same.
const AGREEMENT: Duration = Duration::from_secs(10);

/// The cluster.
pub(super) struct Mixed<'a> {
    directory: &'a Path,
    methods: &'a BTreeMap<String, Method>,
    /// etcd and Quorate, which take turns.
    servers: Vec<Server>,
    running: Option<Running>,
    /// Whose turn it is to lead.
    leader: usize,
    tally: Tally,
}

struct Running {
    fleet: Fleet,
    /// Their data and logs; they go with them.
    _directory: TempDir,
    names: Vec<String>,
    clients: Vec<Client>,
    guest: u64,
}

impl<'a> Mixed<'a> {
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
            tally: Tally::default(),
        }
    }

    async fn begin(&mut self, is_guarded: bool) -> Result<Running, String> {
        if let Some(mut running) = self.running.take()
            && running.fleet.died().is_ok()
            && running.begin_round(self.leader, is_guarded).await.is_ok()
        {
            return Ok(running);
        }
        let directory = TempDir::new_in(self.directory).map_err(|error| error.to_string())?;
        let mut fleet = Fleet::new(directory.path(), None, Crew::new(0, Duration::ZERO, 0));
        fleet.found(&self.servers).await?;
        let clients: Result<_, _> = fleet.urls().iter().map(|url| Client::new(url)).collect();
        let mut running = Running {
            names: fleet.names(),
            clients: clients?,
            guest: GUEST,
            fleet,
            _directory: directory,
        };
        running.begin_round(self.leader, is_guarded).await?;
        Ok(running)
    }

    /// What a member that has ended means: `None` if an etcd has ended by a fault that is known.
    async fn judge_end(
        &mut self,
        calls: &[Call],
        index: usize,
        place: usize,
        words: String,
    ) -> Result<Option<Difference>, String> {
        let call = &calls[index];
        let name = self.servers[place].name.clone();
        let end = Outcome::Ended(words);
        let has_asked_it = self.servers[call.to % self.servers.len()].is_etcd();
        if self.servers[place].is_etcd() && has_asked_it {
            let alive = Outcome::Answered(String::new());
            if let Some(reason) = accepted::reason(call, &self.methods[&call.method], &end, &alive)
            {
                *self.tally.accepted.entry(reason).or_default() += 1;
                // Perhaps an earlier call, to another member, was the cause: then it happens again without this one.
                return Box::pin(self.play(&calls[..index])).await;
            }
        }
        Ok(Some(Difference {
            calls: index + 1,
            what: format!("member {} ({name}) exited unexpectedly", place + 1),
            told: [
                end.to_string(),
                "the other members are still running".to_owned(),
            ],
        }))
    }
}

impl Running {
    /// Empties the cluster, gives the leadership to a member and turns authentication on if it is wanted.
    async fn begin_round(&mut self, leader: usize, is_guarded: bool) -> Result<(), String> {
        self.unguard().await?;
        self.fleet.make_leader(&self.names[leader]).await?;
        self.guest = GUEST;
        let revision = state::empty(&mut self.clients[leader]).await?;
        state::advance(&mut self.clients[leader], revision, revision + 1).await?;
        if is_guarded {
            state::guard(&mut self.clients[leader]).await?;
        }
        let tokens = self.clients[leader].tokens.clone();
        for client in &mut self.clients {
            client.tokens.clone_from(&tokens);
        }
        Ok(())
    }

    /// The fleet is asked without a token whether its members serve.
    async fn unguard(&mut self) -> Result<(), String> {
        state::unguard(&mut self.clients[0]).await?;
        for client in &mut self.clients {
            client.tokens.clear();
        }
        Ok(())
    }

    /// Waits until all members hold the same; otherwise, what two of them hold.
    async fn agree(
        &mut self,
        methods: &BTreeMap<String, Method>,
    ) -> Result<Option<[String; 2]>, String> {
        let mut last = None;
        let agreed = until("agreement", async || {
            let mut told = Vec::new();
            for client in &mut self.clients {
                told.push(state::told(client, methods, 0).await?);
            }
            last = told.iter().enumerate().skip(1).find_map(|(place, lines)| {
                let (first, other) = state::first_difference(&told[0], lines)?;
                let named = |place: usize, line: &str| format!("{}: {line}", self.names[place]);
                Some([named(0, first), named(place, other)])
            });
            if last.is_some() {
                Err(String::new())
            } else {
                Ok(())
            }
        });
        match tokio::time::timeout(AGREEMENT, agreed).await {
            Ok(Ok(())) => Ok(None),
            _ if last.is_some() => Ok(last),
            _ => Err("a member is not responding".to_owned()),
        }
    }
}

impl Stage for Mixed<'_> {
    async fn play(&mut self, calls: &[Call]) -> Result<Option<Difference>, String> {
        let is_guarded = calls.iter().any(|call| call.by.is_some());
        let mut running = self.begin(is_guarded).await?;
        for (index, call) in calls.iter().enumerate() {
            let to = call.to % running.clients.len();
            let message = addressed(call, running.guest);
            let answer = running.clients[to]
                .call_by(call.by, &call.method, message)
                .await;
            if let Err(status) = &answer {
                let message = status.message().to_owned();
                *self.tally.refusals.entry(message).or_default() += 1;
            }
            if is_unanswered(&answer) {
                let ended = until("waiting for a member to exit", async || {
                    running.fleet.ended().ok_or_else(String::new)
                });
                let _ = tokio::time::timeout(Duration::from_secs(2), ended).await;
            }
            if let Some((place, words)) = running.fleet.ended() {
                drop(running);
                return self.judge_end(calls, index, place, words).await;
            }
            if let (Ok(messages), "Cluster/MemberAdd") = (&answer, call.method.as_str()) {
                let added = messages.first().cloned().unwrap_or_default();
                let added = pb::MemberAddResponse::decode(added).unwrap_or_default();
                running.guest = added.member.map_or(GUEST, |member| member.id);
            }
        }
        let differ = running.agree(self.methods).await;
        if let Some((place, words)) = running.fleet.ended() {
            drop(running);
            let last = calls.len().saturating_sub(1);
            return self.judge_end(calls, last, place, words).await;
        }
        let differ = differ?;
        if differ.is_none() {
            self.running = Some(running);
        }
        Ok(differ.map(|told| Difference {
            calls: calls.len(),
            what: "the members' data differs".to_owned(),
            told,
        }))
    }

    fn turn(&mut self) {
        self.leader = (self.leader + 1) % self.servers.len();
    }

    /// Restarts one member after the other.
    async fn finish(&mut self) -> Result<Option<Difference>, String> {
        let Some(mut running) = self.running.take() else {
            return Ok(None);
        };
        running.unguard().await?;
        for name in running.names.clone() {
            running.fleet.stop(&name).await?;
            running.fleet.start(&name).await?;
            if let Some(told) = running.agree(self.methods).await? {
                return Ok(Some(Difference {
                    calls: 0,
                    what: format!("{name} has different data after a restart"),
                    told,
                }));
            }
        }
        Ok(None)
    }

    fn tally(&self) -> &Tally {
        &self.tally
    }
}
