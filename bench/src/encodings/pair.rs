//! One etcd and one Quorate member side by side: the same calls to both, every answer compared, and after each round
//! what they hold.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;

use super::accepted::{self, Outcome};
use super::calls::{Call, GUEST};
use super::client::{Answer, Client, is_unanswered};
use super::schema::{Method, comparable};
use super::wire::{Field, Value, encode, parse};
use super::{Difference, Stage, Tally, state};
use crate::fleet::Fleet;
use crate::fleet::crew::Crew;
use quorate_sim_real::patience::until;
use quorate_sim_real::server::Server;

/// A lease that ends sooner is revoked at once: clocks decide nothing.
const TTL_MIN: i64 = 1000;

/// The two servers.
pub(super) struct Pair<'a> {
    directory: &'a Path,
    methods: &'a BTreeMap<String, Method>,
    /// etcd and Quorate.
    servers: [Server; 2],
    running: Option<[Side; 2]>,
    tally: Tally,
}

/// One of them.
struct Side {
    fleet: Fleet,
    /// Its data and log; they go with it.
    _directory: TempDir,
    client: Client,
    /// The id of the member that was added last.
    guest: u64,
    auth_base: u64,
}

impl<'a> Pair<'a> {
    pub(super) fn new(
        directory: &'a Path,
        methods: &'a BTreeMap<String, Method>,
        servers: [Server; 2],
    ) -> Self {
        Self {
            directory,
            methods,
            servers,
            running: None,
            tally: Tally::default(),
        }
    }

    /// Both without any data, started anew if one has ended.
    async fn begin(&mut self, is_guarded: bool) -> Result<[Side; 2], String> {
        if let Some(mut sides) = self.running.take()
            && begin_round(&mut sides, is_guarded).await.is_ok()
        {
            return Ok(sides);
        }
        let [etcd, ours] = &self.servers;
        let (etcd, ours) = tokio::join!(
            Side::start(self.directory, etcd),
            Side::start(self.directory, ours)
        );
        let mut sides = [etcd?, ours?];
        begin_round(&mut sides, is_guarded).await?;
        Ok(sides)
    }

    /// What both hold after a round, as the index after its last call.
    async fn compare_states(
        &self,
        sides: &mut [Side; 2],
        calls: &[Call],
    ) -> Result<Option<Difference>, String> {
        let [etcd, ours] = sides;
        let (etcd, ours) = tokio::join!(
            state::told(&mut etcd.client, self.methods, etcd.auth_base),
            state::told(&mut ours.client, self.methods, ours.auth_base),
        );
        let (etcd, ours) = (etcd?, ours?);
        let found = state::first_difference(&etcd, &ours);
        Ok(found.map(|(etcd, ours)| Difference {
            calls: calls.len(),
            what: "the servers' data differs after the round".to_owned(),
            told: [etcd.to_owned(), ours.to_owned()],
        }))
    }
}

impl Stage for Pair<'_> {
    async fn play(&mut self, calls: &[Call]) -> Result<Option<Difference>, String> {
        let is_guarded = calls.iter().any(|call| call.by.is_some());
        let mut sides = self.begin(is_guarded).await?;
        for (index, call) in calls.iter().enumerate() {
            let method = &self.methods[&call.method];
            let [etcd, ours] = &mut sides;
            let (etcd, ours) = tokio::join!(etcd.call(call, method), ours.call(call, method));
            if let Outcome::Refused(_, message) = &etcd {
                *self.tally.refusals.entry(message.clone()).or_default() += 1;
            }
            if etcd == ours && !matches!(etcd, Outcome::Ended(_)) {
                continue;
            }
            if let Some(reason) = accepted::reason(call, method, &etcd, &ours) {
                *self.tally.accepted.entry(reason).or_default() += 1;
                if etcd.is_refused() && ours.is_refused() {
                    continue;
                }
                // What they hold may differ from here on.
                self.running = Some(sides);
                sides = self.begin(is_guarded).await?;
                continue;
            }
            self.running = Some(sides);
            return Ok(Some(Difference {
                calls: index + 1,
                what: call.method.clone(),
                told: [etcd.to_string(), ours.to_string()],
            }));
        }
        let difference = self.compare_states(&mut sides, calls).await;
        self.running = Some(sides);
        difference
    }

    fn tally(&self) -> &Tally {
        &self.tally
    }

    async fn finish(&mut self) -> Result<Option<Difference>, String> {
        let Some(mut sides) = self.running.take() else {
            return Ok(None);
        };
        if sides.iter_mut().any(|side| side.fleet.died().is_err()) {
            // That was reported.
            return Ok(None);
        }
        for side in &mut sides {
            state::unguard(&mut side.client).await?;
            let name = side.fleet.names().remove(0);
            side.fleet.stop(&name).await?;
            side.fleet.start(&name).await?;
        }
        self.compare_states(&mut sides, &[]).await
    }
}

/// Empties both, at the same revision, and turns authentication on if it is wanted.
async fn begin_round(sides: &mut [Side; 2], is_guarded: bool) -> Result<(), String> {
    let [etcd, ours] = sides;
    let (etcd_at, ours_at) = tokio::join!(
        state::empty(&mut etcd.client),
        state::empty(&mut ours.client)
    );
    let (etcd_at, ours_at) = (etcd_at?, ours_at?);
    let target = etcd_at.max(ours_at) + 1;
    let (etcd_done, ours_done) = tokio::join!(
        state::advance(&mut etcd.client, etcd_at, target),
        state::advance(&mut ours.client, ours_at, target),
    );
    etcd_done.and(ours_done)?;
    for side in sides {
        side.auth_base = state::auth_revision(&mut side.client).await?;
        side.guest = GUEST;
        if is_guarded {
            state::guard(&mut side.client).await?;
        }
    }
    Ok(())
}

impl Side {
    async fn start(directory: &Path, server: &Server) -> Result<Self, String> {
        let directory = TempDir::new_in(directory).map_err(|error| error.to_string())?;
        let mut fleet = Fleet::new(directory.path(), None, Crew::new(0, Duration::ZERO, 0));
        fleet.found(std::slice::from_ref(server)).await?;
        let client = Client::new(&fleet.urls()[0])?;
        Ok(Self {
            fleet,
            _directory: directory,
            client,
            guest: GUEST,
            auth_base: 0,
        })
    }

    async fn call(&mut self, call: &Call, method: &Method) -> Outcome {
        let message = addressed(call, self.guest);
        let answer = self.client.call_by(call.by, &call.method, message).await;
        if is_unanswered(&answer) {
            // A process that ends closes its connections first.
            let ended = until("waiting for a member to exit", async || {
                self.fleet.ended().ok_or_else(String::new)
            });
            let ended = tokio::time::timeout(Duration::from_secs(2), ended).await;
            if let Ok(Ok((_, words))) = ended {
                return Outcome::Ended(words);
            }
        }
        if let Ok(messages) = &answer {
            self.follow_up(&call.method, messages).await;
        }
        outcome(&answer, method)
    }

    /// Remembers a new guest, and ends a lease that would end by itself.
    async fn follow_up(&mut self, method: &str, messages: &[Bytes]) {
        let Some(message) = messages.first().cloned() else {
            return;
        };
        match method {
            "Cluster/MemberAdd" => {
                let added = pb::MemberAddResponse::decode(message).unwrap_or_default();
                self.guest = added.member.map_or(GUEST, |member| member.id);
            }
            "Lease/LeaseGrant" => {
                let granted = pb::LeaseGrantResponse::decode(message).unwrap_or_default();
                if granted.ttl < TTL_MIN {
                    let revoke = pb::LeaseRevokeRequest { id: granted.id }.encode_to_vec();
                    let _ = self.client.call("Lease/LeaseRevoke", revoke.into()).await;
                }
            }
            _ => {}
        }
    }
}

/// The message as a server gets it: with the id of its own guest, which stands outermost, where no length counts it. An
/// added member is a learner, whatever the message says before: a voter that never comes would leave no majority.
pub(super) fn addressed(call: &Call, guest: u64) -> Bytes {
    if call.service() != "Cluster" {
        return call.message.clone();
    }
    let Some(mut fields) = parse(&call.message, None) else {
        return call.message.clone();
    };
    for field in &mut fields {
        if field.value == Value::Varint(GUEST) {
            field.value = Value::Varint(guest);
        }
    }
    if call.method == "Cluster/MemberAdd" {
        fields.push(Field::new(2, Value::Varint(1)));
    }
    encode(&fields).into()
}

fn outcome(answer: &Answer, method: &Method) -> Outcome {
    match answer {
        Ok(messages) => {
            let told = messages
                .iter()
                .map(|message| comparable(message, &method.response));
            Outcome::Answered(told.collect::<Vec<_>>().join(" "))
        }
        Err(status) => Outcome::Refused(status.code(), status.message().to_owned()),
    }
}
