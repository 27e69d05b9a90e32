//! Fetches each member's state and diagnoses its problems, for the commands and the console.

mod advertised;
mod backup;
mod certificates;
mod clients;
pub(crate) mod diagnosis;
mod discovery;
mod examination;
mod finding;
mod links;
mod load;
mod metrics;
mod observation;
mod peers;
mod repair;
mod space;
mod stability;
mod unreachable;
mod usage;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use quorate_net::client::{Client, ClientError, Endpoint, is_rejoining};
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::time::Instant;

pub(crate) use self::backup::is_backup_failing;
pub(crate) use self::certificates::check_own_certificates;
pub(crate) use self::clients::{by_cpu_usage, usage_name};
pub(crate) use self::diagnosis::{MemberState, StatusError};
pub(crate) use self::discovery::{Discovery, discover};
pub(crate) use self::examination::{Examination, Verdict, examine};
pub(crate) use self::finding::{Finding, Unchecked, finding, outvoted_by, unchecked};
pub(crate) use self::metrics::Metrics;
use self::observation::Observation;
pub(crate) use self::usage::{HotKey, holder_name, hot_keys, lease_bytes};
use crate::failure::{Failure, describe_cause};

/// A cluster member and a gRPC client for it. If the client could not be created, `client` holds
/// the reason.
pub(crate) struct Member {
    /// 0 if unknown.
    pub(crate) id: u64,
    is_rejoining: bool,
    /// Whether this is a gRPC proxy, which stands for several members.
    pub(crate) is_proxy: bool,
    pub(crate) name: String,
    pub(crate) client: Result<Arc<Client>, String>,
    /// The URLs to try if another member responds to `client`. Empty for an unlisted endpoint.
    advertised: Vec<Endpoint>,
    /// Whether a peer URL is not a loopback address, so that the cluster can span hosts.
    has_remote_peers: bool,
    /// An earlier result that makes further requests pointless.
    observation: Option<Observation>,
    /// The response of a separate metrics endpoint.
    metrics: Option<String>,
    /// The endpoint of a member without a client.
    metrics_endpoint: String,
}

impl Member {
    pub(crate) fn new(member: &pb::Member, client: Result<Arc<Client>, String>) -> Self {
        Self {
            is_rejoining: is_rejoining(member),
            is_proxy: member.id == 0,
            advertised: advertised_urls(member),
            has_remote_peers: !member.peer_urls.iter().all(|it| advertised::is_local(it)),
            ..Self::unlisted(member.id, &member.name, client)
        }
    }

    fn unlisted(id: u64, name: &str, client: Result<Arc<Client>, String>) -> Self {
        Self {
            id,
            is_rejoining: false,
            is_proxy: false,
            name: name.to_owned(),
            client,
            advertised: Vec::new(),
            has_remote_peers: false,
            observation: None,
            metrics: None,
            metrics_endpoint: String::new(),
        }
    }

    /// Returns the endpoint at which the member is contacted, or an empty string if it has none.
    pub(crate) fn endpoint(&self) -> String {
        let client = self.client.as_deref();
        client.map_or_else(|_| self.metrics_endpoint.clone(), endpoint_name)
    }

    async fn observe(&self, deadline: Option<Instant>) -> Observation {
        let mut observation = match (&self.observation, &self.client) {
            (Some(known), _) => known.clone(),
            // An unlisted endpoint can be a proxy, which stands for no single member.
            (None, Ok(client)) if self.advertised.is_empty() => {
                Observation::fetch(client, deadline).await
            }
            (None, Ok(client)) => Observation::fetch(client, deadline).await.of(self.id),
            (None, Err(reason)) => Observation::failed(reason.clone()),
        };
        if let Some(metrics) = &self.metrics {
            observation.metrics = Ok(metrics.clone());
        }
        observation
    }

    /// Switches to the advertised URLs if `observation` came from another member, as it does behind
    /// a load balancer. Returns whether the client has changed.
    fn reroute(&mut self, observation: &Observation) -> bool {
        let Ok(client) = &self.client else {
            return false;
        };
        let is_new = !self.advertised.is_empty() && client.endpoints() != self.advertised;
        if !observation.is_misrouted() || !is_new {
            return false;
        }
        let direct = client.with_endpoints(self.advertised.clone());
        self.client = direct.map(Arc::new).map_err(|error| describe_cause(&error));
        true
    }
}

/// Returns the current Unix time in seconds.
pub(crate) fn unix_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs() as i64)
}

/// Lists all members, sorted by name, each with its own gRPC client. A member's client uses the
/// `--endpoints` entry that belongs to that member. If there is no such entry, the client uses the
/// member's advertised client URLs.
pub(crate) async fn members(client: &Client) -> Result<Vec<Member>, Failure> {
    let (members, _) = fetch_members(client, &[]).await.map_err(|error| {
        let error = describe_cause(&error);
        let hint = if error.ends_with(errors::without_prefix(errors::USER_EMPTY)) {
            " (authentication is enabled: pass --user root)"
        } else {
            ""
        };
        let message = format!("cannot get the member list from any endpoint: {error}{hint}");
        Failure::general(message)
    })?;
    Ok(members)
}

/// Like [`members`], and also returns the endpoints that the member list lacks. They can be the
/// other side of a split brain. `known` has the member IDs of endpoints that need no status
/// request.
async fn fetch_members(
    client: &Client,
    known: &[(u64, &Endpoint)],
) -> Result<(Vec<Member>, Vec<Member>), ClientError> {
    // Use a serializable read, so that a cluster without a leader can be diagnosed.
    let mut list = client.member_list(false).await?;
    let mut direct: Vec<_> = client.endpoints().iter().collect();
    if is_proxy_list(&list) {
        // The other endpoints can be members, which know the real list.
        let lists = join_all(direct.iter().map(async |&endpoint| {
            let client = client.with_endpoint(endpoint.clone()).ok()?;
            let list = client.member_list(false).await.ok()?;
            (!is_proxy_list(&list)).then_some((endpoint, list))
        }));
        let (members, lists): (Vec<_>, Vec<_>) = lists.await.into_iter().flatten().unzip();
        if let Some(real) = lists.into_iter().next() {
            (direct, list) = (members, real);
        }
    }
    let configured = client.endpoints().iter().map(async |endpoint| {
        let client = client.with_endpoint(endpoint.clone()).ok()?;
        if let Some((id, _)) = known.iter().find(|it| it.1 == endpoint) {
            return Some((*id, client));
        }
        let status = client.status().await.ok()?;
        Some((status.header?.member_id, client))
    });
    let mut configured: Vec<_> = join_all(configured).await.into_iter().flatten().collect();
    let member = |member: pb::Member| {
        let is_direct = |it: &Client| direct.contains(&&it.endpoints()[0]);
        let at = configured
            .iter()
            .position(|(id, it)| *id == member.id && is_direct(it));
        let found = match at {
            Some(at) => Ok(configured.swap_remove(at).1),
            None => client_for_member(client, &member),
        };
        Member::new(&member, found.map(Arc::new))
    };
    let mut members: Vec<_> = list.members.into_iter().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    configured.retain(|(id, _)| members.iter().all(|it| it.id != *id));
    let unlisted = configured.into_iter();
    let unlisted = unlisted.map(|(id, it)| Member::unlisted(id, "unlisted", Ok(Arc::new(it))));
    Ok((members, unlisted.collect()))
}

/// Returns whether a gRPC proxy has listed the proxies, which have no IDs, instead of the members.
pub(crate) fn is_proxy_list(list: &pb::MemberListResponse) -> bool {
    list.members.iter().all(|it| it.id == 0)
}

fn advertised_urls(member: &pb::Member) -> Vec<Endpoint> {
    let urls = member.client_urls.iter().filter_map(|url| url.parse().ok());
    urls.collect()
}

/// Creates a client for the advertised URLs of `member`.
pub(crate) fn client_for_member(client: &Client, member: &pb::Member) -> Result<Client, String> {
    let urls = advertised_urls(member);
    if urls.is_empty() {
        return Err("the member has not started yet".to_owned());
    }
    let client = client.with_endpoints(urls);
    client.map_err(|error| describe_cause(&error))
}

/// Fetches a member's status and metrics.
pub(crate) async fn fetch_state(
    member: &mut Member,
    deadline: Option<Instant>,
) -> Result<MemberState, StatusError> {
    let mut observation = member.observe(deadline).await;
    if member.reroute(&observation) {
        observation = member.observe(deadline).await;
    }
    let (status, metrics) = (observation.status?, observation.metrics.ok());
    Ok(MemberState { status, metrics })
}

pub(crate) fn endpoint_name(client: &Client) -> String {
    client.endpoints()[0].to_string()
}
