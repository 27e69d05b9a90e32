//! Tests of cluster discovery through DNS SRV records.

use std::net::Ipv4Addr;

use quorate_net::srv::{SrvResolver, SrvTarget};
use quorate_testkit::{Cluster, DnsServer, Member, assert_contains, in_network_namespace};

use crate::membership_changes::put;

const SERVICE: &str = "_etcd-server._tcp.cluster.test.";

fn target(host: &str, port: u16) -> SrvTarget {
    let host = host.to_owned();
    SrvTarget { host, port }
}

#[tokio::test]
async fn srv_targets_are_sorted_by_priority_and_errors_name_the_query() {
    let dns = DnsServer::default()
        .service(SERVICE, 2, "b.test.", 2)
        .service(SERVICE, 1, "a.test.", 1)
        .host("nothing.test.", Ipv4Addr::LOCALHOST);
    let server = dns.serve("127.0.0.1:0");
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
    member.with_args(&["--initial-cluster", "", "--discovery-srv", "cluster.test"])
}

#[tokio::test]
#[ignore = "needs network namespaces: run ci/all.sh ignored-tests"]
async fn members_bootstrap_from_srv_records() {
    if !in_network_namespace() {
        return;
    }
    let mut members = Cluster::temporary(3).map(with_srv_discovery);
    let mut dns = DnsServer::default();
    for (number, member) in members.iter().enumerate() {
        let host = format!("m{number}.cluster.test.");
        let (_, port) = member.peer_url.rsplit_once(':').unwrap();
        let port = port.parse().unwrap();
        dns = dns
            .service(SERVICE, 0, &host, port)
            .host(&host, Ipv4Addr::LOCALHOST);
    }
    dns.serve("127.0.0.1:53");
    let mut outsider = with_srv_discovery(Member::single());
    outsider.assert_start_fails("cannot find local etcd member \\\"m0\\\" in SRV records");

    members.start();
    put(&members[0], "key").await;
    for member in members.iter() {
        assert!(member.has_key("key").await);
    }
    let listed = members[0].member_list().await;
    let mut names: Vec<_> = listed.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["m0", "m1", "m2"]);
    let url = &listed[0].peer_urls[0];
    assert_contains(url, ".cluster.test:");

    // A member with existing data skips DNS discovery, so a wrong domain is harmless.
    members[1].kill();
    let restarted = members
        .remove(1)
        .with_args(&["--discovery-srv", "nowhere.test"]);
    members.push(restarted);
    members[2].start();
    assert!(members[2].has_key("key").await);
}
