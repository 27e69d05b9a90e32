//! Fuzzes a single-member etcd and a single-member Quorate side by side. It sends each call to both
//! and compares the responses. After each round (a batch of calls), it also compares the servers'
//! data.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;

use super::calls::{Call, MEMBER_ID_PLACEHOLDER};
use super::client::{CallResult, Client, is_transport_error};
use super::known_differences::{self, Outcome};
use super::schema::{Method, normalize};
use super::wire::{Field, Value, encode, parse};
use super::{Difference, Harness, Stats, state};
use quorate_sim_real::server::Server;
use quorate_testkit::Cluster;

/// The fuzzer immediately revokes any lease whose TTL is below this many seconds. No lease can then
/// expire during the run, so results never depend on timing.
const TTL_MIN: i64 = 1000;

/// Sends each of the fuzzer's calls to both etcd and Quorate, and compares the results.
pub(super) struct ServerPair<'a> {
    directory: &'a Path,
    methods: &'a BTreeMap<String, Method>,
    /// The binaries and flags of etcd and Quorate, in that order.
    servers: [Server; 2],
    running: Option<[RunningServer; 2]>,
    stats: Stats,
}

/// A running single-member cluster and its client.
struct RunningServer {
    cluster: Cluster,
    /// Holds the member's data and log output, which are deleted on drop.
    _directory: TempDir,
    client: Client,
    /// The ID of the most recently added member.
    added_member_id: u64,
    initial_auth_revision: u64,
}

impl<'a> ServerPair<'a> {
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
            stats: Stats::default(),
        }
    }

    /// Returns a running etcd and Quorate that hold no data. Reuses the current processes if they
    /// can be cleared, and starts new ones otherwise.
    async fn prepare_round(&mut self, with_auth: bool) -> Result<[RunningServer; 2], String> {
        if let Some(mut servers) = self.running.take()
            && begin_round(&mut servers, with_auth).await.is_ok()
        {
            return Ok(servers);
        }
        let [etcd, ours] = &self.servers;
        let (etcd, ours) = tokio::join!(
            RunningServer::start(self.directory, etcd),
            RunningServer::start(self.directory, ours)
        );
        let mut servers = [etcd?, ours?];
        begin_round(&mut servers, with_auth).await?;
        Ok(servers)
    }

    /// Compares the two servers' data after `calls` have run. If the data differs, the returned
    /// `Difference` names all of `calls`, because any of them might be the cause.
    async fn compare_states(
        &self,
        servers: &mut [RunningServer; 2],
        calls: &[Call],
    ) -> Result<Option<Difference>, String> {
        let [etcd, ours] = servers;
        let (etcd, ours) = tokio::join!(
            state::dump(&mut etcd.client, self.methods, etcd.initial_auth_revision),
            state::dump(&mut ours.client, self.methods, ours.initial_auth_revision),
        );
        let (etcd, ours) = (etcd?, ours?);
        let found = state::first_difference(&etcd, &ours);
        Ok(found.map(|(etcd, ours)| Difference {
            call_count: calls.len(),
            description: "the servers' data differs after the round".to_owned(),
            outcomes: [etcd.to_owned(), ours.to_owned()],
        }))
    }
}

impl Harness for ServerPair<'_> {
    async fn replay(&mut self, calls: &[Call]) -> Result<Option<Difference>, String> {
        let with_auth = calls.iter().any(|call| call.user.is_some());
        let mut servers = self.prepare_round(with_auth).await?;
        for (index, call) in calls.iter().enumerate() {
            let method = &self.methods[&call.method];
            let [etcd, ours] = &mut servers;
            let (etcd, ours) = tokio::join!(etcd.call(call, method), ours.call(call, method));
            if let Outcome::Rejected(_, message) = &etcd {
                *self.stats.rejections.entry(message.clone()).or_default() += 1;
            }
            if etcd == ours && !matches!(etcd, Outcome::Exited(_)) {
                continue;
            }
            if let Some(reason) = known_differences::reason(call, method, &etcd, &ours) {
                *self.stats.accepted.entry(reason).or_default() += 1;
                if etcd.is_rejected() && ours.is_rejected() {
                    continue;
                }
                // The two servers' results differed in a known way. Their data might now differ
                // too, so reset both servers.
                self.running = Some(servers);
                servers = self.prepare_round(with_auth).await?;
                continue;
            }
            self.running = Some(servers);
            return Ok(Some(Difference {
                call_count: index + 1,
                description: call.method.clone(),
                outcomes: [etcd.to_string(), ours.to_string()],
            }));
        }
        let difference = self.compare_states(&mut servers, calls).await;
        self.running = Some(servers);
        difference
    }

    fn stats(&self) -> &Stats {
        &self.stats
    }

    async fn finish(&mut self) -> Result<Option<Difference>, String> {
        let Some(mut servers) = self.running.take() else {
            return Ok(None);
        };
        if servers
            .iter_mut()
            .any(|server| server.cluster.check_alive().is_err())
        {
            // A server has exited, which `replay` has already reported as a difference.
            return Ok(None);
        }
        for server in &mut servers {
            state::disable_auth(&mut server.client).await?;
            let name = server.cluster.names().remove(0);
            server.cluster.stop_member(&name).await?;
            server.cluster.start_member(&name).await?;
        }
        self.compare_states(&mut servers, &[]).await
    }
}

/// Clears both servers, brings them to the same revision, and enables authentication if requested.
async fn begin_round(servers: &mut [RunningServer; 2], with_auth: bool) -> Result<(), String> {
    let [etcd, ours] = servers;
    let (etcd_revision, ours_revision) = tokio::join!(
        state::clear(&mut etcd.client),
        state::clear(&mut ours.client)
    );
    let (etcd_revision, ours_revision) = (etcd_revision?, ours_revision?);
    let target = etcd_revision.max(ours_revision) + 1;
    let (etcd_done, ours_done) = tokio::join!(
        state::advance_revision(&mut etcd.client, etcd_revision, target),
        state::advance_revision(&mut ours.client, ours_revision, target),
    );
    etcd_done.and(ours_done)?;
    for server in servers {
        server.initial_auth_revision = state::auth_revision(&mut server.client).await?;
        server.added_member_id = MEMBER_ID_PLACEHOLDER;
        if with_auth {
            state::enable_auth(&mut server.client).await?;
        }
    }
    Ok(())
}

impl RunningServer {
    async fn start(directory: &Path, server: &Server) -> Result<Self, String> {
        let directory = TempDir::new_in(directory).map_err(|error| error.to_string())?;
        let member = server.member(directory.path(), 1, None);
        let cluster = Cluster::from_members([member]).serving().await?;
        let client = Client::new(&cluster.client_urls()[0])?;
        Ok(Self {
            cluster,
            _directory: directory,
            client,
            added_member_id: MEMBER_ID_PLACEHOLDER,
            initial_auth_revision: 0,
        })
    }

    async fn call(&mut self, call: &Call, method: &Method) -> Outcome {
        let message = substitute_member_id(call, self.added_member_id);
        let result = self.client.call_as(call.user, &call.method, message).await;
        if is_transport_error(&result)
            && let Some((_, output)) = self.cluster.wait_for_crash().await
        {
            return Outcome::Exited(output);
        }
        if let Ok(messages) = &result {
            self.follow_up(&call.method, messages).await;
        }
        outcome(&result, method)
    }

    /// Acts on a successful response. After `MemberAdd`, records the new member's ID. After
    /// `LeaseGrant`, revokes the lease if it could expire during the run.
    async fn follow_up(&mut self, method: &str, messages: &[Bytes]) {
        let Some(message) = messages.first().cloned() else {
            return;
        };
        match method {
            "Cluster/MemberAdd" => self.added_member_id = added_member_id(message),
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

/// Returns the new member's ID from a `MemberAdd` response.
pub(super) fn added_member_id(response: Bytes) -> u64 {
    let added = pb::MemberAddResponse::decode(response).unwrap_or_default();
    added.member.map_or(MEMBER_ID_PLACEHOLDER, |it| it.id)
}

/// Returns the call's message with [`MEMBER_ID_PLACEHOLDER`] replaced by `added_member_id`. Member
/// IDs are top-level fields, so the replacement never changes the length prefix of a nested
/// message.
///
/// Also sets `is_learner` on every `MemberAdd` request. Added members never start, so adding a
/// voter would cost the cluster its quorum.
pub(super) fn substitute_member_id(call: &Call, added_member_id: u64) -> Bytes {
    if call.service() != "Cluster" {
        return call.message.clone();
    }
    let Some(mut fields) = parse(&call.message, None) else {
        return call.message.clone();
    };
    for field in &mut fields {
        if field.value == Value::Varint(MEMBER_ID_PLACEHOLDER) {
            field.value = Value::Varint(added_member_id);
        }
    }
    if call.method == "Cluster/MemberAdd" {
        fields.push(Field::new(2, Value::Varint(1)));
    }
    encode(&fields).into()
}

fn outcome(result: &CallResult, method: &Method) -> Outcome {
    match result {
        Ok(messages) => {
            let texts = messages
                .iter()
                .map(|message| normalize(message, &method.response));
            Outcome::Succeeded(texts.collect::<Vec<_>>().join(" "))
        }
        Err(status) => Outcome::Rejected(status.code(), status.message().to_owned()),
    }
}
