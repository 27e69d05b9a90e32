//! Checks the advertised client URLs, to which clients switch when they sync their endpoints.
//!
//! A URL can be valid for clients but not on this host, as behind NAT or a port-forward, so this
//! check never fails. It sends no credentials.

use std::net::SocketAddr;

use futures_util::future::join_all;
use quorate_client::raw::with_deadline;
use quorate_client::socket::Target;
use quorate_net::client::{Client, ClientError, Endpoint};
use tokio::time::Instant;

use super::Member;
use super::diagnosis::StatusError;
use super::finding::{Finding, Unchecked, finding, unchecked};
use super::observation::{Observation, member_id, scrape, target};
use super::unreachable::is_tls_error;
use crate::failure::describe_cause;

/// The result of connecting to an advertised URL.
pub(super) struct Visit {
    url: Endpoint,
    /// The ID of the member that responded, if it is known, or else the connection error.
    responder: Result<Option<u64>, String>,
}

/// Connects to each advertised URL of `member` that `observation` does not cover.
pub(super) async fn visit(
    member: &Member,
    observation: &Observation,
    deadline: Option<Instant>,
) -> Vec<Visit> {
    let serves_metrics = observation.metrics.is_ok() && member.metrics.is_none();
    let identify = async |client: &Client, url: &Endpoint| {
        let client = client.with_endpoint(url.clone())?;
        match scrape(&client).await {
            Ok(metrics) => Ok(member_id(&metrics)),
            Err(error) if serves_metrics => Err(error),
            Err(_) => client.channel().await.map(|_| None),
        }
    };
    let is_tcp = |url: &&Endpoint| matches!(target(&url.to_string()), Some(Target::Tcp(_)));
    let visits = member.advertised.iter().filter(is_tcp).map(async |url| {
        let responder = match (&member.client, &observation.status) {
            (Err(error), _) => Err(error.clone()),
            _ if observation.is_misrouted() => Ok(observation.responder),
            (_, Err(StatusError::Unreachable(error))) if !observation.is_waiting => {
                Err(error.clone())
            }
            (Ok(client), _) if client.endpoints() == [url.clone()] => Ok(Some(member.id)),
            (Ok(client), _) => with_deadline(deadline, identify(client, url))
                .await
                .unwrap_or(Err(ClientError::Deadline))
                .map_err(|error| describe_cause(&error)),
        };
        let url = url.clone();
        Visit { url, responder }
    });
    join_all(visits).await
}

/// Checks the URLs of `members[at]`. `visits` has an entry for each member.
pub(super) fn check(
    at: usize,
    members: &[Member],
    visits: &[Vec<Visit>],
) -> (Vec<Finding>, Option<Unchecked>) {
    let own = &members[at];
    // If this host reaches another member's URLs, it is in the clients' network.
    let is_valid_here =
        |it: &Vec<Visit>| !it.is_empty() && it.iter().all(|it| it.responder.is_ok());
    let expects_response = visits.iter().any(is_valid_here);
    let spans_hosts = members.len() > 1 && own.has_remote_peers;
    let (mut problems, mut gap) = (Vec::new(), None);
    for Visit { url, responder } in &visits[at] {
        let is_balanced = |id: u64| {
            let mut started = members.iter().filter(|it| !it.advertised.is_empty());
            members.iter().any(|it| it.id == id) && started.all(|it| it.advertised.contains(url))
        };
        // Containers on one host can each publish a loopback port.
        let is_published =
            *responder == Ok(Some(own.id)) && members.iter().all(Member::is_only_local);
        match responder {
            _ if spans_hosts && own.is_only_local() && !is_published => {
                problems.push(format!("{url} is valid only on the member's own host"));
            }
            Ok(Some(id)) if *id != own.id && !is_balanced(*id) => {
                problems.push(format!("member {id:x} responds at {url}"));
            }
            Ok(_) => {}
            Err(error) => {
                let prefix = format!("failed to connect to {url}: ");
                let cause = error.strip_prefix(&prefix).unwrap_or(error);
                let reason = format!("this host cannot use {url}: {cause}");
                match expects_response {
                    true => problems.push(reason),
                    false => gap = Some(unchecked("advertised client URL", reason)),
                }
            }
        }
    }
    let warn = |problem| {
        finding(
            format!("wrong advertised client URL: {problem}"),
            "unless clients reach the member there, correct its --advertise-client-urls and \
             restart it; --cluster and clients that sync their endpoints use that URL",
        )
        .warning()
    };
    (problems.into_iter().map(warn).collect(), gap)
}

/// Returns whether a lack of routes from this host can explain why `member` did not respond. That
/// excludes an address that the user gave to `client`, and one at which the member itself failed.
pub(super) fn may_be_out_of_reach(
    member: &Member,
    observation: &Observation,
    client: &Client,
) -> bool {
    let Err(StatusError::Unreachable(error)) = &observation.status else {
        return false;
    };
    let is_given = |url: &Endpoint| {
        let mut given = client.endpoints().iter();
        given.any(|it| target(&it.to_string()) == target(&url.to_string()))
    };
    let has_connected = observation.is_silent || observation.is_waiting || is_tls_error(error);
    let is_at_fault = has_connected || member.advertised.iter().any(is_given);
    let is_serving = !member.advertised.is_empty() && !member.is_rejoining;
    is_serving && observation.metrics.is_err() && (observation.is_misrouted() || !is_at_fault)
}

/// Returns whether `url` is a loopback address or a Unix socket.
pub(super) fn is_local(url: &str) -> bool {
    let Some(Target::Tcp(address)) = target(url) else {
        return true;
    };
    let parsed = address.parse::<SocketAddr>();
    address.starts_with("localhost:") || parsed.is_ok_and(|it| it.ip().is_loopback())
}

impl Member {
    fn is_only_local(&self) -> bool {
        self.advertised.iter().all(|it| is_local(&it.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    /// Checks members 1 and 2, given each one's advertised host and the ID that responds there.
    fn outcomes(urls: [(&str, Option<u64>); 2]) -> [String; 2] {
        let members = [0, 1].map(|at| {
            let member = pb::Member {
                id: at as u64 + 1,
                peer_urls: vec![format!("http://peer{at}:2380")],
                client_urls: vec![format!("http://{}:2379", urls[at].0)],
                ..pb::Member::default()
            };
            Member::new(&member, Err(String::new()))
        });
        let visits = [0, 1].map(|at| {
            let url = members[at].advertised[0].clone();
            let responder = urls[at].1.map(Some).ok_or("refused".to_owned());
            vec![Visit { url, responder }]
        });
        [0, 1].map(|at| {
            let (findings, gap) = check(at, &members, &visits);
            assert!(findings.iter().all(|it| it.is_warning));
            let problems = findings.into_iter().map(|it| it.problem);
            problems.chain(gap.map(|_| "not checked".into())).collect()
        })
    }

    #[test]
    fn an_unreachable_url_is_wrong_only_if_this_host_reaches_another_members() {
        let [first, second] = outcomes([("a", Some(1)), ("b", None)]);
        assert!(first.is_empty() && second.contains("cannot use http://b:2379"));
        assert_eq!(outcomes([("a", None), ("b", None)]), ["not checked"; 2]);
    }

    #[test]
    fn another_member_may_respond_only_at_a_url_that_all_share() {
        assert_eq!(outcomes([("all", Some(2)), ("all", Some(2))]), [""; 2]);
        assert!(outcomes([("a", Some(1)), ("b", Some(1))])[1].contains("member 1 responds"));
        assert!(outcomes([("all", Some(1)), ("all", Some(9))])[1].contains("member 9 responds"));
    }

    #[test]
    fn a_loopback_url_is_wrong_in_a_cluster_that_spans_hosts() {
        let is_wrong = |urls| outcomes(urls).map(|it| it.contains("only on the member's own host"));
        assert_eq!(
            is_wrong([("localhost", Some(1)), ("b", Some(2))]),
            [true, false]
        );
        assert_eq!(is_wrong([("localhost", Some(1)); 2]), [false, true]);
        assert_eq!(
            is_wrong([("127.0.0.1", Some(1)), ("127.0.0.2", Some(2))]),
            [false; 2]
        );
    }
}
