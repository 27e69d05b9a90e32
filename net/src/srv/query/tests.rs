use hickory_resolver::proto::op::Message;
use hickory_resolver::proto::rr::rdata::PTR;
use hickory_resolver::proto::rr::{DNSClass, Record};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};

use super::*;

#[derive(Clone, Copy, Debug)]
enum Behavior {
    Knows,
    /// Cuts its UDP response short, and sends all of it over TCP.
    Truncates,
    /// Knows the name, and changes the bytes of its response.
    Edits(fn(&mut Vec<u8>)),
    Returns(ResponseCode),
    Silent,
}
use Behavior::{Edits, Knows, Returns, Silent, Truncates};

// The offsets of the low bytes of the header's record counts, named as in RFC 1035.
const ANCOUNT: usize = 7;
const NSCOUNT: usize = 9;
const ARCOUNT: usize = 11;

/// Appends a record for the root domain, and increments the record count at the offset `section`.
fn append(bytes: &mut Vec<u8>, section: usize, kind: RecordType, ttl: u32, data: &[u8]) {
    bytes[section] += 1;
    bytes.push(0);
    bytes.extend(u16::from(kind).to_be_bytes());
    bytes.extend(u16::from(DNSClass::IN).to_be_bytes());
    bytes.extend(ttl.to_be_bytes());
    bytes.extend((data.len() as u16).to_be_bytes());
    bytes.extend(data);
}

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
    match behavior {
        Truncates => _ = bytes.pop(),
        Edits(edit) => edit(&mut bytes),
        Knows | Returns(_) | Silent => {}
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
async fn invalid_records_that_were_not_requested_are_ignored() {
    let edits: [fn(&mut Vec<u8>); 5] = [
        |it| it[ARCOUNT] = 2,
        |it| append(it, ANCOUNT, RecordType::TXT, 60, b""),
        |it| append(it, NSCOUNT, RecordType::SOA, 60, b"x"),
        |it| append(it, ARCOUNT, RecordType::AAAA, 60, &[127, 0, 0, 1]),
        |it| (0..2).for_each(|_| append(it, ARCOUNT, RecordType::OPT, 0, b"")),
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let found = query("", &[serve(Edits(edit)).await]).await;
        assert_eq!(found.unwrap().len(), 1, "edit {number}");
    }
}

#[tokio::test]
async fn an_unusable_response_fails_without_a_timeout() {
    let missing_answer = Edits(|it| it[ANCOUNT] = 2);
    let error = query("", &[serve(missing_answer).await]).await.unwrap_err();
    assert!(matches!(error.cause, Cause::Malformed), "{error:?}");

    let bad_version = Edits(|it| append(it, ARCOUNT, RecordType::OPT, 1 << 24, b""));
    let error = query("", &[serve(bad_version).await]).await.unwrap_err();
    assert!(matches!(error.cause, Cause::Misbehaving), "{error:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_name_server_keeps_its_zone() {
    for (line, expected) in [
        ("nameserver fe80::53%lo # comment", Some("[fe80::53%1]:53")),
        ("nameserver\tfe80::53%7", Some("[fe80::53%7]:53")),
        ("nameserver fd00::53%br-lan.10", Some("[fd00::53]:53")),
        ("nameserver 192.0.2.53;", Some("192.0.2.53:53")),
        ("nameserver dns.test%lo", None),
        ("# nameserver 192.0.2.53", None),
    ] {
        let found = name_server(line).map(|it| it.to_string());
        assert_eq!(found.as_deref(), expected, "{line}");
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
