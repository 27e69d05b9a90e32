//! The main tests send requests through the filter to the real `h2`. A model HPACK encoder covers
//! the choices that an encoder has, and a recording covers those that Go's encoder makes.

use std::collections::VecDeque;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::Request;
use proptest::prelude::*;
use proptest::sample::select;
use tokio::io::AsyncWriteExt as _;

use super::HeaderBudget;
use super::frame::*;
use super::hpack::Prefix;
use super::inbound::{InboundFilter, Violation};
use super::outbound::{ErrorScanner, Rejection};
use super::stream::Http2Stream;
use crate::rejections::RejectionLog;
use crate::rt::Remote;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: u8 = 4;

const VALID_AUTHORITIES: [&[u8]; 2] = [b"db.test:2379", b"[::1]:2379"];
const INVALID_AUTHORITIES: [&[u8]; 7] = [
    b"#initially=[http://127.0.0.1:2379]",
    b"127.0.0.1:2379,127.0.0.2:2379",
    b"127.0.0.1:2379/",
    b"/run/etcd.sock",
    b"run%2Fetcd.sock",
    b"caf\xe9",
    b"",
];
const IGNORED: [(&str, &str); 5] = [
    ("te", "gzip"),
    ("keep-alive", "300"),
    ("proxy-connection", "keep-alive"),
    ("transfer-encoding", "chunked"),
    ("upgrade", "h2c"),
];

/// The encoder's choices for one field.
#[derive(Clone, Copy, Debug)]
struct Style {
    literal: Prefix,
    uses_table: bool,
    is_huffman: bool,
}

#[derive(Clone, Debug)]
struct Call {
    table_bytes: Option<usize>,
    authority: &'static [u8],
    fields: Vec<(String, String)>,
    styles: Vec<Style>,
    fragment_bytes: usize,
    flags: u8,
}

struct Encoder {
    table: VecDeque<(Vec<u8>, Vec<u8>)>,
    table_bytes: usize,
}

impl Encoder {
    fn block(&mut self, call: &Call) -> Vec<u8> {
        let mut block = Vec::new();
        if let Some(bytes) = call.table_bytes {
            Prefix::TABLE_SIZE.write(bytes, &mut block);
            self.table_bytes = bytes;
            self.evict();
        }
        let pseudo: [(&str, &[u8]); 4] = [
            (":method", b"POST"),
            (":authority", call.authority),
            (":scheme", b"http"),
            (":path", b"/etcdserverpb.KV/Put"),
        ];
        let regular = call.fields.iter().map(|(k, v)| (&**k, v.as_bytes()));
        let styles = call.styles.iter().cycle();
        for ((name, value), style) in pseudo.into_iter().chain(regular).zip(styles) {
            self.field(name.as_bytes(), value, *style, &mut block);
        }
        block
    }

    fn field(&mut self, name: &[u8], value: &[u8], style: Style, block: &mut Vec<u8>) {
        let entry = (name.to_vec(), value.to_vec());
        if name == b":authority" && value.is_empty() && style.uses_table {
            return Prefix::INDEXED.write(1, block);
        }
        let same_field = self.table.iter().position(|it| *it == entry);
        if let Some(position) = same_field.filter(|_| style.uses_table) {
            return Prefix::INDEXED.write(62 + position, block);
        }
        let name_index = match name {
            _ if !style.uses_table => None,
            b":authority" => Some(1),
            b"transfer-encoding" => Some(57),
            _ => (self.table.iter().position(|it| it.0 == name)).map(|it| 62 + it),
        };
        style.literal.write(name_index.unwrap_or(0), block);
        if name_index.is_none() {
            write_text(name, style, block);
        }
        write_text(value, style, block);
        if style.literal == Prefix::LITERAL_WITH_INDEXING {
            self.table.push_front(entry);
            self.evict();
        }
    }

    fn evict(&mut self) {
        let size = |(name, value): &(Vec<u8>, Vec<u8>)| 32 + name.len() + value.len();
        while self.table.iter().map(size).sum::<usize>() > self.table_bytes {
            self.table.pop_back();
        }
    }
}

fn write_text(text: &[u8], style: Style, block: &mut Vec<u8>) {
    let mut bytes = text.to_vec();
    let mut prefix = Prefix::PLAIN_TEXT;
    if style.is_huffman {
        bytes.clear();
        httlib_huffman::encode(text, &mut bytes).unwrap();
        prefix = Prefix::HUFFMAN_TEXT;
    }
    prefix.write(bytes.len(), block);
    block.extend(bytes);
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    let head = Head {
        payload_bytes: payload.len(),
        kind,
        flags,
        stream,
    };
    head.write(&mut frame);
    [&frame, payload].concat()
}

fn encode(calls: &[Call]) -> Vec<u8> {
    let mut encoder = Encoder {
        table: VecDeque::new(),
        table_bytes: 4096,
    };
    let mut wire = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    for (call, stream) in calls.iter().zip((1..).step_by(2)) {
        let block = encoder.block(call);
        let last = (block.len() - 1) / call.fragment_bytes;
        for (number, fragment) in block.chunks(call.fragment_bytes).enumerate() {
            let end = if number == last { END_HEADERS } else { 0 };
            if number > 0 {
                wire.extend(frame(CONTINUATION, end, stream, fragment));
                continue;
            }
            let mut payload = fragment.to_vec();
            if call.flags & PRIORITY != 0 {
                payload = [&[0, 0, 0, 0, 9], &payload[..]].concat();
            }
            if call.flags & PADDED != 0 {
                payload = [&[3], &payload[..], &[0; 3]].concat();
            }
            wire.extend(frame(HEADERS, call.flags | end, stream, &payload));
        }
    }
    wire
}

fn calls() -> impl Strategy<Value = Vec<Call>> {
    let literals = vec![
        Prefix::LITERAL_WITH_INDEXING,
        Prefix::LITERAL_WITH_INDEXING,
        Prefix::LITERAL_NEVER_INDEXED,
        Prefix::LITERAL,
    ];
    let style = (select(literals), prop::bool::weighted(0.8), any::<bool>());
    let style = style.prop_map(|(literal, uses_table, is_huffman)| Style {
        literal,
        uses_table,
        is_huffman,
    });
    let value = prop_oneof![
        60 => (0..30_u8).prop_map(|it| it.to_string()),
        1 => select(vec![900, 5_000, 20_000]).prop_map(|bytes| "v".repeat(bytes)),
    ];
    let field = prop_oneof![
        8 => (select(vec!["a", "b", "token"]), value).prop_map(|(k, v)| (k.to_owned(), v)),
        2 => select([&IGNORED[..], &[("te", "trailers")]].concat())
            .prop_map(|(name, value)| (name.to_owned(), value.to_owned())),
    ];
    let call = (
        prop::option::weighted(0.05, select(vec![0, 200, 4096])),
        select([&VALID_AUTHORITIES[..], &INVALID_AUTHORITIES].concat()),
        prop::collection::vec(field, 0..12),
        prop::collection::vec(style, 1..5),
        select(vec![1, 7, 16_000, 16_000]),
        (0..=u8::MAX).prop_map(|flags| flags & (END_STREAM | PADDED | PRIORITY)),
    );
    let call = call.prop_map(
        |(table_bytes, authority, fields, styles, fragment_bytes, flags)| Call {
            table_bytes,
            authority,
            fields,
            styles,
            fragment_bytes,
            flags,
        },
    );
    prop::collection::vec(call, 1..40)
}

/// Sends `wire` to `h2` through the filter, and returns the first `count` requests that arrive. In
/// place of its body, each has whether its headers ended the stream.
async fn serve(wire: Vec<u8>, count: usize, read_bytes: usize) -> Vec<Request<bool>> {
    let (mut client, server) = tokio::io::duplex(read_bytes);
    tokio::spawn(async move {
        client.write_all(&wire).await.unwrap();
        std::future::pending::<()>().await;
    });
    let log = RejectionLog::for_clients().of(Remote::Local);
    let server = Http2Stream::new(tokio::io::join(server, tokio::io::sink()), log);
    let mut connection = h2::server::handshake(server).await.unwrap();
    let mut open = Vec::new();
    for stream in (1..).step_by(2).take(count) {
        let accepted = tokio::time::timeout(std::time::Duration::from_secs(1), connection.accept());
        let (request, respond) = accepted.await.unwrap().unwrap().unwrap();
        assert_eq!(respond.stream_id().as_u32(), stream);
        assert_eq!(request.uri().path(), "/etcdserverpb.KV/Put");
        open.push((request.map(|body| body.is_end_stream()), respond));
    }
    open.into_iter().map(|(request, _)| request).collect()
}

async fn assert_served(calls: &[Call], read_bytes: usize) {
    let requests = serve(encode(calls), calls.len(), read_bytes).await;
    for (call, request) in calls.iter().zip(requests) {
        let authority = request.uri().authority().map(|it| it.as_str().as_bytes());
        let is_valid = VALID_AUTHORITIES.contains(&call.authority);
        assert_eq!(authority, is_valid.then_some(call.authority));
        assert_eq!(*request.body(), call.flags & END_STREAM != 0);
        for name in ["a", "b", "token"] {
            let sent = call.fields.iter().filter(|it| it.0 == name).map(|it| &it.1);
            assert!(request.headers().get_all(name).iter().eq(sent), "{name}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_encoding_of_a_request_reaches_the_server_intact(
        calls in calls(),
        read_bytes in select(vec![5, 100, 1 << 16]),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(assert_served(&calls, read_bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_from_gos_encoder_reach_the_server_intact() {
    for connection in include_str!("go/requests.txt").split("\n\n").skip(1) {
        let mut wire = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
        let mut tokens = Vec::new();
        for (line, stream) in connection.lines().zip((1..).step_by(2)) {
            let (token, block) = line.split_once(' ').unwrap();
            let block = BASE64_STANDARD.decode(block).unwrap();
            wire.extend(frame(HEADERS, END_HEADERS, stream, &block));
            tokens.push(token);
        }
        let requests = serve(wire, tokens.len(), 1 << 16).await;
        let received = requests.iter().map(|it| &it.headers()["token"]);
        assert_eq!(Vec::from_iter(received), tokens);
    }
}

#[test]
fn an_ordinary_request_is_not_copied() {
    let style = Style {
        literal: Prefix::LITERAL_WITH_INDEXING,
        uses_table: true,
        is_huffman: true,
    };
    let call = Call {
        table_bytes: None,
        authority: VALID_AUTHORITIES[0],
        fields: vec![("te".to_owned(), "trailers".to_owned())],
        styles: vec![style],
        fragment_bytes: PAYLOAD_BYTES_MAX,
        flags: 0,
    };
    let wire = encode(&[call.clone(), call]);
    let filtered = InboundFilter::new().filter(&wire);
    assert_eq!((filtered.in_place, filtered.copied.len()), (wire.len(), 0));
}

#[test]
fn a_broken_or_endless_header_block_is_a_violation() {
    let open = frame(HEADERS, 0, 1, &[0x83]);
    let endless = frame(CONTINUATION, 0, 1, &[]).repeat(super::HEADER_BYTES_MAX as usize / 7);
    let complete = |flags, payload: &[u8]| frame(HEADERS, END_HEADERS | flags, 1, payload);
    for (frames, violation) in [
        ([&open[..], &endless].concat(), Violation::TooLarge),
        ([&open[..], &open].concat(), Violation::Interleaved),
        (complete(0, &[0x41, 5, b'x']), Violation::Malformed),
        (complete(0, &[0xff; 9]), Violation::Malformed),
        (complete(0, &[0x83; 16_385]), Violation::Malformed),
        (complete(PADDED, &[2, 0]), Violation::Malformed),
    ] {
        let filtered = InboundFilter::new().filter(&[PREFACE, &frames].concat());
        assert_eq!(filtered.violation, Some(violation));
        assert_eq!((filtered.in_place, filtered.copied.len()), (24, 0));
    }
}

#[test]
fn error_frames_are_found_however_writes_are_split() {
    let (protocol_error, cancel) = ([0, 0, 0, 1], [0, 0, 0, 8]);
    let reset = frame(RST_STREAM, 0, 1, &protocol_error);
    let wire = [
        frame(0, 0, 1, &reset),
        frame(RST_STREAM, 0, 3, &cancel),
        reset,
        frame(GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\0"),
        frame(GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\x0btoo_many_resets"),
        frame(SETTINGS, 1, 0, &[]),
    ];
    for write_bytes in 1..100 {
        let (mut scanner, mut found) = (ErrorScanner::default(), Vec::new());
        for written in wire.concat().chunks(write_bytes) {
            scanner.scan(written, |rejection| found.push(rejection));
        }
        let [Rejection::Stream(reset), Rejection::Connection(closed)] = found[..] else {
            panic!("{found:?}");
        };
        assert!(reset.starts_with("PROTOCOL_ERROR") && closed.starts_with("ENHANCE_YOUR_CALM"));
    }
}

#[test]
fn large_headers_share_a_budget_that_is_released_on_drop() {
    let call = |header_bytes| {
        let request = Request::builder().header("authorization", "t".repeat(header_bytes));
        request.body(()).unwrap()
    };
    let budget = HeaderBudget::default();
    let mut calls: Vec<_> = (0..17).map(|_| call(1_000_000)).collect();
    let admitted = calls
        .iter_mut()
        .filter_map(|call| budget.admit(call).then_some(()));
    assert_eq!(admitted.count(), 16);
    assert!(
        budget.admit(&mut call(16_000)),
        "small headers need no budget"
    );
    calls.truncate(15);
    assert!(budget.admit(&mut call(1_000_000)));
}
