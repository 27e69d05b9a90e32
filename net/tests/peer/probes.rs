//! Tests that a probe tells a peer from any other server at its URLs.

use std::time::Duration;

use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::protocol::interface::Peer;
use quorate_net::peer::probe_history::ProbeSummary;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{interval, timeout};

use super::member::{Member, TEST_TIMEOUT, config, heartbeat, next_request};

/// Lets `prober` probe `member` at `peer_urls`, and returns the result of the first probe.
pub(crate) async fn first_probe(
    prober: &Member,
    member: MemberId,
    peer_urls: Vec<String>,
) -> ProbeSummary {
    // A new link probes at once.
    prober.transport.update_peers(Vec::new());
    prober
        .transport
        .update_peers(vec![Peer { member, peer_urls }]);
    wait_for_probe(prober).await
}

async fn wait_for_probe(prober: &Member) -> ProbeSummary {
    let mut ticker = interval(Duration::from_millis(2));
    let polling = async {
        loop {
            let summary = prober.transport.probe_summaries().remove(0);
            if summary.connect_failures > 0 || summary.clock_offset_seconds.is_some() {
                return summary;
            }
            ticker.tick().await;
        }
    };
    timeout(TEST_TIMEOUT, polling).await.unwrap()
}

async fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

/// Starts a server that responds to every request with `status`, and returns its URL.
async fn http_server(status: &str) -> String {
    recording_server(status, "").await.0
}

/// Like [`http_server`], with a response body. Also returns the method and path of each request.
async fn recording_server(status: &str, body: &str) -> (String, UnboundedReceiver<String>) {
    let listener = listener().await;
    let url = format!("http://{}", listener.local_addr().unwrap());
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
    let (sender, requests) = unbounded_channel();
    tokio::spawn(async move {
        loop {
            let (request, mut stream) = next_request(&listener).await;
            // The test may have dropped the receiver, and the member may have disconnected.
            let _ = sender.send(request);
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (url, requests)
}

fn url(member: &Member) -> String {
    member.endpoint().to_string()
}

#[tokio::test]
async fn a_url_of_another_server_fails_the_probe_even_if_a_second_url_works() {
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    let three = Member::start(3).await;
    let foreign = Member::serve(two.id, ClusterId(0xc2), listener().await, config());
    for (wrong, responder) in [
        (url(&one), "another member of this cluster"),
        (url(&three), "another member of this cluster"),
        (url(&foreign), "a member of another cluster"),
        (http_server("200 OK").await, "a server that is not"),
        (http_server("404 Not Found").await, "a server that is not"),
    ] {
        let expected = format!("{wrong} leads to {responder}");
        for urls in [vec![wrong.clone()], vec![url(&two), wrong]] {
            let error = first_probe(&one, two.id, urls).await.connect_error;
            let error = error.unwrap_or_default();
            assert!(error.starts_with(&expected), "{expected}: {error}");
        }
    }
}

#[tokio::test]
async fn a_peer_is_unhealthy_if_its_pooled_connection_leads_to_another_member() {
    let (one, three) = (Member::start(1).await, Member::start(3).await);
    first_probe(&one, MemberId(2), vec![url(&three)]).await;
    one.wait(MemberId(2), |status| !status.healthy).await;
}

#[tokio::test]
async fn an_unavailable_second_url_does_not_fail_the_probe() {
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    let silent = listener().await;
    let closed = listener().await.local_addr().unwrap();
    for unavailable in [
        format!("http://{closed}"),
        format!("http://{}", silent.local_addr().unwrap()),
        http_server("502 Bad Gateway").await,
    ] {
        let summary = first_probe(&one, two.id, vec![url(&two), unavailable]).await;
        assert_eq!(summary.connect_error, None);
    }
}

#[tokio::test]
async fn the_result_at_one_url_does_not_abort_the_probe_of_a_slower_one() {
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    for fast in [url(&two), http_server("404 Not Found").await] {
        // This server is slower, because each of the probe's two requests needs a connection.
        let (slow, mut requests) = recording_server("200 OK", r#"{"OK":true,"Now":""}"#).await;
        first_probe(&one, two.id, vec![fast, slow]).await;
        let requests = Vec::from_iter(std::iter::from_fn(|| requests.try_recv().ok()));
        assert!(requests.contains(&"POST /raft".to_owned()), "{requests:?}");
    }
}

#[tokio::test]
async fn a_probe_delivers_no_message_to_the_peers_node() {
    let (one, mut two) = (Member::start(1).await, Member::start(2).await);
    first_probe(&one, two.id, vec![url(&two)]).await;
    one.send(two.id, [heartbeat(7)]);
    assert_eq!(two.message().await.commit, 7);
}
