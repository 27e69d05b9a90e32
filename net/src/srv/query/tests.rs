use hickory_resolver::proto::op::Message;
use hickory_resolver::proto::rr::Record;
use hickory_resolver::proto::rr::rdata::PTR;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};

use super::*;

#[derive(Clone, Copy, Debug)]
enum Behavior {
    Knows,
    /// Cuts its UDP response short, and sends all of it over TCP.
    Truncates,
    Returns(ResponseCode),
    Silent,
}
use Behavior::{Knows, Returns, Silent, Truncates};

fn respond(request: &[u8], behavior: Behavior) -> Vec<u8> {
    let request = Message::from_vec(request).unwrap();
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    let query = request.queries[0].clone();
    if let Returns(code) = behavior {
        response.metadata.response_code = code;
    } else {
        let data = RData::PTR(PTR("db.test.".parse().unwrap()));
        response.add_answer(Record::from_rdata(query.name().clone(), 60, data));
    }
    response.metadata.truncation = matches!(behavior, Truncates);
    response.add_query(query);
    let mut bytes = response.to_vec().unwrap();
    if matches!(behavior, Truncates) {
        bytes.pop();
    }
    bytes
}

async fn serve(behavior: Behavior) -> SocketAddr {
    let (socket, listener) = loop {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        if let Ok(listener) = TcpListener::bind(socket.local_addr().unwrap()).await {
            break (socket, listener);
        }
    };
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            if !matches!(behavior, Silent) {
                let response = respond(&buffer[..length], behavior);
                socket.send_to(&response, from).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut request).await.unwrap();
        let response = respond(&request, Knows);
        stream.write_u16(response.len() as u16).await.unwrap();
        stream.write_all(&response).await.unwrap();
    });
    address
}

async fn query(resolv_conf: &str, servers: &[SocketAddr]) -> Result<Vec<RData>, QueryError> {
    let mut resolver = StubResolver::new(resolv_conf.as_bytes());
    resolver.servers = servers.to_vec();
    let name = Name::from(Ipv4Addr::new(127, 0, 0, 2));
    resolver.query(&name, RecordType::PTR).await
}

#[tokio::test]
async fn a_later_server_counts_only_if_the_earlier_ones_fail() {
    let unknown = Returns(ResponseCode::NXDomain);
    for (first, second, options, is_found) in [
        (Knows, unknown, "", true),
        (Truncates, unknown, "", true),
        (Silent, unknown, "options use-vc", true),
        (unknown, Knows, "", false),
        (Returns(ResponseCode::Refused), Knows, "", true),
        (Returns(ResponseCode::ServFail), Knows, "", true),
        (Returns(ResponseCode::NoError), Knows, "", true),
        (Silent, Knows, "options timeout:1", true),
    ] {
        let found = query(options, &[serve(first).await, serve(second).await]).await;
        assert_eq!(found.is_ok(), is_found, "{first:?}, {second:?}: {found:?}");
    }
}

#[tokio::test]
async fn a_server_that_is_not_running_fails_without_a_timeout() {
    // The kernel rejects a datagram for a socket that is connected to another address.
    let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = closed.local_addr().unwrap();
    closed.connect(address).await.unwrap();
    let error = query("", &[address]).await.unwrap_err();
    assert!(matches!(error.cause, Cause::Other(_)), "{error:?}");
}

#[test]
fn ndots_decides_whether_the_valid_search_domains_come_first() {
    let resolver = StubResolver::new(b"search a.test a..b b.test\noptions ndots:2\n");
    let names = |text| Vec::from_iter(resolver.candidates(text).iter().map(Name::to_ascii));
    assert_eq!(names("_x.y"), ["_x.y.a.test.", "_x.y.b.test.", "_x.y."]);
    assert_eq!(names("x.y.z"), ["x.y.z.", "x.y.z.a.test.", "x.y.z.b.test."]);
    assert_eq!(names("x."), ["x."]);
}
