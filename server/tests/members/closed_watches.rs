//! Tests the end of watch streams that their clients have only half-closed, as jetcd does.

use futures_util::stream;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::{Member, TIMEOUT, requests};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

const JAVA: &str = "grpc-java-netty/1.76.0";

fn connect(member: &Member, agent: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", member.client_address())).unwrap();
    endpoint.user_agent(agent).unwrap().connect_lazy()
}

fn cancel(watch_id: i64) -> pb::WatchRequest {
    let request = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
    pb::WatchRequest {
        request_union: Some(request),
    }
}

async fn send_and_half_close(
    channel: &Channel,
    requests: Vec<pb::WatchRequest>,
) -> Streaming<pb::WatchResponse> {
    let mut client = WatchClient::new(channel.clone());
    let call = tokio::time::timeout(TIMEOUT, client.watch(stream::iter(requests)));
    call.await.unwrap().unwrap().into_inner()
}

/// Returns the number of responses, and the final status.
async fn read_to_end(mut responses: Streaming<pb::WatchResponse>) -> (usize, Code) {
    let mut count = 0;
    loop {
        let next = tokio::time::timeout(TIMEOUT, responses.message());
        match next.await.expect("the stream ends") {
            Ok(Some(_)) => count += 1,
            Ok(None) => return (count, Code::Ok),
            Err(status) => return (count, status.code()),
        }
    }
}

#[tokio::test]
async fn half_closed_stream_ends_after_its_last_watch() {
    let member = Member::single().started();
    let compaction = requests::physical_compaction(member.put("k", "").await);
    member.kv().compact(compaction).await.unwrap();
    let (current, compacted) = (requests::watch("k", "", 0), requests::watch("k", "", 1));
    for (agent, code) in [(JAVA, Code::Cancelled), ("grpc-python/1.85.1", Code::Ok)] {
        let channel = connect(&member, agent);
        for requests in [vec![current.clone(), cancel(0)], vec![compacted.clone()]] {
            let responses = send_and_half_close(&channel, requests).await;
            assert_eq!(read_to_end(responses).await, (2, code));
        }
        let one_remains = vec![current.clone(), current.clone(), cancel(0)];
        let mut responses = send_and_half_close(&channel, one_remains).await;
        while !responses.message().await.unwrap().unwrap().canceled {}
        member.put("k", "").await;
        assert_eq!(responses.message().await.unwrap().unwrap().events.len(), 1);
    }
}

#[tokio::test]
async fn proxy_cancels_a_half_closed_stream_unless_it_was_denied() {
    let member = Member::single().started();
    let proxy = crate::grpc_proxy::proxy(&member, &[]);
    let requests = vec![requests::watch("k", "", 0), cancel(0)];
    let responses = send_and_half_close(&proxy.channel(), requests.clone()).await;
    assert_eq!(read_to_end(responses).await, (2, Code::Cancelled));
    requests::enable_auth(member.channel()).await;
    let responses = send_and_half_close(&proxy.channel(), requests).await;
    assert_eq!(read_to_end(responses).await, (1, Code::Ok));
}

#[tokio::test]
async fn denied_stream_of_jetcd_stays_open() {
    let mut member = Member::single().started();
    requests::enable_auth(member.channel()).await;
    let (channel, create) = (connect(&member, JAVA), requests::watch("k", "", 0));
    let mut denied = send_and_half_close(&channel, vec![create]).await;
    assert!(denied.message().await.unwrap().unwrap().canceled);
    // The member would end the first stream before this later one.
    let empty = send_and_half_close(&channel, Vec::new()).await;
    assert_eq!(read_to_end(empty).await, (0, Code::Cancelled));
    member.kill();
    let error = denied.message().await.unwrap_err();
    assert!(!error.message().contains("no watch left"), "{error}");
}
