//! Finds the members to diagnose. A login needs a quorum, and the member list needs a login, so
//! this falls back to the given endpoints.

use std::cmp::Reverse;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_net::client::{Client, ClientError, Endpoint};
use quorate_proto::{errors, etcdserverpb as pb};

use super::diagnosis::StatusError;
use super::finding::{Finding, Unchecked, finding, unchecked};
use super::observation::{Observation, is_denied, member_id, scrape, target};
use super::{Member, fetch_members, is_proxy_list};
use crate::failure::describe_cause;

/// Each attempt has the dial timeout, which a password hash on a busy member can exceed.
const LOGIN_ATTEMPTS: usize = 3;

/// The end of etcd's error for a missing JWT signing key. Its status code is only `Unknown`.
const VERIFY_ONLY: &str = "verify-only key";

#[derive(Default)]
pub(crate) struct Discovery {
    pub(crate) members: Vec<Member>,
    /// Applies to all members.
    pub(crate) unchecked: Vec<Unchecked>,
    /// Each finding comes with its member's ID.
    pub(crate) findings: Vec<(u64, Finding)>,
    pub(crate) has_login_failed: bool,
    pub(crate) has_member_list: bool,
}

/// An endpoint, and what it serves without a login.
struct Probe {
    endpoint: Endpoint,
    observation: Observation,
    /// Empty if listing the members needs a login.
    members: Vec<pb::Member>,
    is_proxy: bool,
}

impl Probe {
    /// Is highest for the member that is most likely to serve a login.
    fn login_rank(&self) -> Option<(bool, bool, u64)> {
        let status = self.observation.best_state()?.status;
        Some((
            !status.is_learner,
            status.leader != 0,
            status.raft_applied_index,
        ))
    }

    /// Two addresses of one member agree on its start time and its client URLs. The time alone is
    /// not enough, because a script can start several processes in one clock tick.
    fn is_duplicate_of(&self, other: &Self) -> bool {
        let processes = self.observation.process().zip(other.observation.process());
        let Some(((id, started), (other_id, other_started))) = processes else {
            return false;
        };
        let [urls, other_urls] = [self, other].map(|probe| {
            let member = probe.members.iter().find(|it| it.id == id);
            member.map(|it| &it.client_urls)
        });
        let has_other_urls = urls.zip(other_urls).is_some_and(|(a, b)| a != b);
        id == other_id && (started != other_started || has_other_urls)
    }

    fn has_leader(&self) -> Option<bool> {
        Some(self.observation.best_state()?.status.leader != 0)
    }
}

/// `anonymous` has the same endpoints as `with_user`, but never logs in.
pub(crate) async fn discover(
    anonymous: &Client,
    with_user: &Client,
    metrics_endpoints: &[Endpoint],
) -> Result<Discovery, ClientError> {
    let probes = anonymous.endpoints().iter().map(async |endpoint| {
        let client = anonymous.with_endpoint(endpoint.clone())?;
        let (observation, list) =
            tokio::join!(Observation::fetch(&client, None), client.member_list(false));
        Ok::<_, ClientError>(Probe {
            endpoint: endpoint.clone(),
            observation,
            is_proxy: list.as_ref().is_ok_and(is_proxy_list),
            members: list.map(|it| it.members).unwrap_or_default(),
        })
    });
    let scrapes = metrics_endpoints.iter().map(async |it| {
        let scraped = async { scrape(&anonymous.with_endpoint(it.clone())?).await };
        scraped.await.map_err(|error| describe_cause(&error))
    });
    let (probes, scrapes) = tokio::join!(join_all(probes), join_all(scrapes));
    let probes = probes.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut discovery = Discovery {
        findings: find_duplicates(&probes),
        ..Discovery::default()
    };
    let client = discovery.log_in(anonymous, with_user, &probes).await?;
    match client {
        Some(client) => discovery.list(&client, probes).await,
        None => discovery.use_endpoints(anonymous, probes),
    }
    if discovery.members.len() > 1 && !discovery.has_login_failed {
        discovery.log_in_at_each_member().await;
    }
    for (endpoint, scraped) in metrics_endpoints.iter().zip(scrapes) {
        discovery.add_metrics(endpoint, scraped);
    }
    Ok(discovery)
}

/// Members that start without the cluster flags all get the same ID, each in a cluster of its own.
fn find_duplicates(probes: &[Probe]) -> Vec<(u64, Finding)> {
    let check = |(at, probe): (usize, &Probe)| {
        let first = probes[..at].iter().find(|it| it.is_duplicate_of(probe))?;
        let found = finding(
            format!(
                "split brain: different processes at {} and {} have this ID",
                first.endpoint, probe.endpoint
            ),
            "save a snapshot of each, and decide which is correct; then stop the others, empty \
             their data directories, and add them with `quoratectl member add`",
        );
        Some((
            probe.observation.process()?.0,
            found.critical().needs_quorum(),
        ))
    };
    probes.iter().enumerate().filter_map(check).collect()
}

fn lacks_signing_key(login_error: &ClientError) -> bool {
    login_error.to_string().ends_with(VERIFY_ONLY)
}

/// Returns whether the member's `--auth-token` can be the cause. If that flag is empty, the error
/// is that of a wrong password.
fn is_rejection(login_error: &ClientError) -> bool {
    lacks_signing_key(login_error) || login_error.to_string() == errors::AUTH_FAILED
}

impl Discovery {
    /// Returns a client for the endpoints that respond, if there are any. It is anonymous if the
    /// login fails, because a client certificate may still identify a user.
    async fn log_in(
        &mut self,
        anonymous: &Client,
        with_user: &Client,
        probes: &[Probe],
    ) -> Result<Option<Client>, ClientError> {
        let mut serving: Vec<_> = probes
            .iter()
            .filter(|it| it.observation.serves_grpc())
            .collect();
        serving.sort_by_key(|it| Reverse(it.login_rank()));
        let Some(first) = serving.first() else {
            return Ok(None);
        };
        let is_learner = first.login_rank().is_some_and(|(is_voter, ..)| !is_voter);
        let is_leaderless = first.has_leader() == Some(false);
        let mut endpoints: Vec<_> = serving.iter().map(|it| it.endpoint.clone()).collect();
        let mut client = with_user.with_endpoints(endpoints.clone())?;
        let mut result = client.log_in().await;
        for _ in 1..LOGIN_ATTEMPTS {
            if !is_leaderless && result.as_ref().is_err_and(ClientError::is_transient) {
                result = client.log_in().await;
            }
        }
        for _ in 1..endpoints.len() {
            if result.as_ref().is_err_and(is_rejection) {
                endpoints.rotate_left(1);
                client = with_user.with_endpoints(endpoints.clone())?;
                // A member that is only slow must not hide a wrong password.
                if client.log_in().await.is_ok() {
                    result = Ok(());
                }
            }
        }
        let Err(error) = result else {
            return Ok(Some(client));
        };
        let cause = describe_cause(&error);
        let reason = match error.is_transient() || error.code() == tonic::Code::DeadlineExceeded {
            _ if is_learner => "a learner serves no login; add a voter to --endpoints".to_owned(),
            true => format!("the login failed, and it needs a quorum: {cause}"),
            false if lacks_signing_key(&error) => {
                format!("the login failed; the member's --auth-token needs a priv-key: {cause}")
            }
            false => format!("the login failed; correct --user and its password: {cause}"),
        };
        self.has_login_failed = true;
        self.unchecked
            .push(unchecked("all that needs a login", reason));
        anonymous.with_endpoints(endpoints).map(Some)
    }

    /// The other side of a split brain would wait forever to apply the first login.
    async fn log_in_at_each_member(&mut self) {
        let serving = self.members.iter().filter(|it| it.observation.is_none());
        // A member that cannot serve a login keeps the first token.
        let logins = serving.map(async |member| {
            let result = member.client.as_deref().ok()?.log_in().await;
            let error = result.err().filter(is_rejection)?;
            let problem = format!("rejected login: {}", describe_cause(&error));
            let remedy = "give this member the --auth-token of one that accepts the login; \
                          with JWT, it needs a priv-key";
            Some((member.id, finding(problem, remedy)))
        });
        let rejections = join_all(logins).await;
        self.findings.extend(rejections.into_iter().flatten());
    }

    async fn list(&mut self, client: &Client, probes: Vec<Probe>) {
        let known = probes
            .iter()
            .filter_map(|it| Some((it.observation.id()?, &it.endpoint)));
        let known: Vec<_> = known.collect();
        let (members, unlisted) = match fetch_members(client, &known).await {
            Ok(lists) => lists,
            Err(error) => {
                let reason = match is_denied(&error) {
                    true if self.has_login_failed => "listing them needs a login".to_owned(),
                    true => "authentication is enabled: pass --user root".to_owned(),
                    false => format!("cannot list them: {}", describe_cause(&error)),
                };
                self.unchecked
                    .push(unchecked("members outside --endpoints", reason));
                return self.use_endpoints(client, probes);
            }
        };
        self.has_member_list = true;
        // Proxies list themselves, by default with a loopback address.
        if members.iter().all(|it| it.is_proxy) {
            return self.use_endpoints(client, probes);
        }
        self.members = members.into_iter().chain(unlisted).collect();
        let failed = probes
            .into_iter()
            .filter(|it| !it.observation.serves_grpc());
        for Probe {
            endpoint,
            observation,
            ..
        } in failed
        {
            let address = target(&endpoint.to_string());
            let is_same = |it: &&mut Member| target(&it.endpoint()) == address;
            match (self.members.iter_mut().find(is_same), &observation.status) {
                // Another request would only wait for the same timeout.
                (Some(member), _)
                    if member.endpoint() == endpoint.to_string() || observation.is_silent =>
                {
                    member.observation = Some(observation);
                }
                (None, Err(StatusError::Unreachable(error))) => {
                    let reason = format!("{endpoint} is unreachable: {error}");
                    self.unchecked.push(unchecked("one of --endpoints", reason));
                }
                _ => {}
            }
        }
    }

    fn use_endpoints(&mut self, client: &Client, probes: Vec<Probe>) {
        for Probe {
            endpoint,
            observation,
            is_proxy,
            ..
        } in probes
        {
            let client = client.with_endpoint(endpoint).map(Arc::new);
            let client = client.map_err(|error| describe_cause(&error));
            let name = if is_proxy { "proxy" } else { "" };
            let mut member = Member::unlisted(observation.id().unwrap_or(0), name, client);
            member.is_proxy = is_proxy;
            member.observation = Some(observation).filter(|it| !it.serves_grpc());
            self.members.push(member);
        }
    }

    /// Gives the metrics to the member that they identify, or else to an entry of their own.
    fn add_metrics(&mut self, endpoint: &Endpoint, scraped: Result<String, String>) {
        let id = scraped.as_deref().ok().and_then(member_id);
        if let Some(member) = self.members.iter_mut().find(|it| Some(it.id) == id) {
            member.metrics = scraped.ok();
            return;
        }
        let observation = match scraped {
            Ok(metrics) => Observation {
                status: Err(StatusError::Denied),
                metrics: Ok(metrics),
                ..Observation::failed(String::new())
            },
            Err(error) => Observation::failed(error),
        };
        let client = Err("only its metrics endpoint is known".to_owned());
        let mut member = Member::unlisted(id.unwrap_or(0), "", client);
        (member.observation, member.metrics_endpoint) = (Some(observation), endpoint.to_string());
        self.members.push(member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(id: u64, started: u64, url: Option<&str>) -> Probe {
        let metrics =
            format!("etcd_server_id{{server_id=\"{id}\"}} 1\nprocess_start_time_seconds {started}");
        let member = url.map(|url| pb::Member {
            id,
            client_urls: vec![url.to_owned()],
            ..pb::Member::default()
        });
        Probe {
            endpoint: "localhost:1".parse().unwrap(),
            observation: Observation {
                metrics: Ok(metrics),
                ..Observation::failed(String::new())
            },
            members: Vec::from_iter(member),
            is_proxy: false,
        }
    }

    #[test]
    fn a_duplicate_has_the_same_id_and_another_start_time_or_url() {
        let is_duplicate = |other| probe(1, 7, Some("a")).is_duplicate_of(&other);
        assert!(is_duplicate(probe(1, 8, None)));
        assert!(is_duplicate(probe(1, 7, Some("b"))));
        assert!(!is_duplicate(probe(1, 7, Some("a"))));
        assert!(!is_duplicate(probe(1, 7, None)));
        assert!(!is_duplicate(probe(2, 8, Some("b"))));
    }
}
