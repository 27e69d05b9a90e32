//! Tests of cluster discovery through DNS SRV records.

use std::net::Ipv4Addr;

use quorate_net::srv::{SrvResolver, SrvTarget};
use quorate_proto::etcdserverpb as pb;

use crate::cluster::{has, start};
use crate::membership_changes::put;
use crate::name_server::{Zone, in_own_network};
use crate::support::Member;

const SERVICE: &str = "_etcd-server._tcp.cluster.test.";

fn target(host: &str, port: u16) -> SrvTarget {
    let host = host.to_owned();
    SrvTarget { host, port }
}

#[tokio::test]
async fn srv_targets_are_sorted_by_priority_and_errors_name_the_query() {
    let zone = Zone::default()
        .service(SERVICE, 2, "b.test.", 2)
        .service(SERVICE, 1, "a.test.", 1)
        .host("nothing.test.", Ipv4Addr::LOCALHOST);
    let server = zone.serve("127.0.0.1:0");
    let resolver = SrvResolver::at(server);
    let found = resolver.lookup("etcd-server", "cluster.test").await;
    assert_eq!(found.unwrap(), [target("a.test.", 1), target("b.test.", 2)]);
    let error = resolver.lookup("etcd-server", "nowhere.test").await;
    assert_eq!(
        error.unwrap_err().to_string(),
        format!("lookup _etcd-server._tcp.nowhere.test on {server}: no such host")
    );
}

/// Configures `member` to use `--discovery-srv` instead of `--initial-cluster`.
fn with_srv_discovery(member: Member) -> Member {
    member.with(&["--initial-cluster", "", "--discovery-srv", "cluster.test"])
}

#[tokio::test]
async fn members_bootstrap_from_srv_records() {
    if !in_own_network("srv::members_bootstrap_from_srv_records") {
        return;
    }
    let mut members: Vec<_> = Member::cluster(3)
        .into_iter()
        .map(with_srv_discovery)
        .collect();
    let mut zone = Zone::default();
    for (number, member) in members.iter().enumerate() {
        let host = format!("m{number}.cluster.test.");
        let (_, port) = member.peer_url.rsplit_once(':').unwrap();
        let port = port.parse().unwrap();
        zone = zone
            .service(SERVICE, 0, &host, port)
            .host(&host, Ipv4Addr::LOCALHOST);
    }
    zone.serve("127.0.0.1:53");
    let mut outsider = with_srv_discovery(Member::cluster(1).remove(0));
    outsider.launch();
    let (status, log) = outsider.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(
        log.contains("cannot find local etcd member \\\"m0\\\" in SRV records"),
        "{log}"
    );

    start(&mut members);
    put(&members[0], "key").await;
    for member in &members {
        assert!(has(member, "key", false).await);
    }
    let request = pb::MemberListRequest { linearizable: true };
    let listed = members[0].membership().await.member_list(request).await;
    let listed = listed.unwrap().into_inner().members;
    let mut names: Vec<_> = listed.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["m0", "m1", "m2"]);
    let url = &listed[0].peer_urls[0];
    assert!(url.contains(".cluster.test:"), "{url}");

    // A member with existing data skips DNS discovery, so a wrong domain is harmless.
    members[1].kill();
    let restarted = members.remove(1).with(&["--discovery-srv", "nowhere.test"]);
    members.push(restarted);
    members[2].start();
    assert!(has(&members[2], "key", false).await);
}
