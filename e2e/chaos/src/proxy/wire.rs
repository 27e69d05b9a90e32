//! Splits HTTP bodies into messages and decodes them, for gRPC and for the JSON gateway. The proxy
//! forwards the original bytes, except for lease grants under `--max-lease-ttl`.

use std::io::Read as _;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage};
use quorate_net::grpc::messages::{FRAME_HEADER_BYTES, descriptors, frame_header};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::{errors, etcdserverpb as pb, v3electionpb, v3lockpb};
use quorate_sim::runtime::record::summary;
use serde_json::Value;

use crate::trace::exchange::{Received, Sent};
use crate::trace::{Reply, Request};

/// The largest message that the proxy buffers.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 20;
const PATH_CHARACTERS_MAX: usize = 100;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(descriptors);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Range,
    RangeStream,
    Put,
    Delete,
    Txn,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    KeepAlive,
    Lock,
    Campaign,
    /// An unlock or a resignation. Their responses have the same fields.
    Release,
    Login,
    /// Another method whose response is a stream.
    OtherStream,
    Other,
}

/// The method and encoding of one HTTP request.
#[derive(Clone, Debug)]
pub(super) struct Codec {
    pub(super) method: Method,
    pub(super) is_grpc: bool,
    path: String,
}

impl Codec {
    pub(super) fn new(path: &str, headers: &http::HeaderMap) -> Self {
        let content_type = headers.get(http::header::CONTENT_TYPE);
        let is_grpc = content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
        let last = path.rsplit('/').next().unwrap_or_default();
        let method = match last.to_lowercase().as_str() {
            "range" => Method::Range,
            "rangestream" => Method::RangeStream,
            "put" => Method::Put,
            "deleterange" => Method::Delete,
            "txn" => Method::Txn,
            "watch" if path.starts_with("/grpc.") => Method::OtherStream,
            "watch" => Method::Watch,
            "leasegrant" => Method::LeaseGrant,
            "grant" if path.ends_with("/lease/grant") => Method::LeaseGrant,
            "leaserevoke" => Method::LeaseRevoke,
            "revoke" if path.ends_with("/lease/revoke") => Method::LeaseRevoke,
            "leasekeepalive" | "keepalive" => Method::KeepAlive,
            "lock" => Method::Lock,
            "campaign" => Method::Campaign,
            "unlock" | "resign" => Method::Release,
            "authenticate" => Method::Login,
            "observe" | "snapshot" | "serverreflectioninfo" => Method::OtherStream,
            _ => Method::Other,
        };
        let path = path.chars().take(PATH_CHARACTERS_MAX).collect();
        Self {
            method,
            is_grpc,
            path,
        }
    }

    pub(super) fn is_stream(&self) -> bool {
        use Method::*;
        matches!(self.method, Watch | KeepAlive | RangeStream | OtherStream)
    }

    /// Removes the first complete message from `buffer`.
    pub(super) fn split(&self, buffer: &mut BytesMut) -> Option<Bytes> {
        let length = if self.is_grpc {
            FRAME_HEADER_BYTES + frame_header(buffer)?.1
        } else {
            // A large message arrives in many chunks, and parsing after each would be quadratic.
            buffer.iter().rposition(|byte| *byte == b'}')?;
            let mut values = serde_json::Deserializer::from_slice(buffer).into_iter::<Value>();
            match values.next()? {
                Ok(_) => {
                    let rest = &buffer[values.byte_offset()..];
                    buffer.len() - rest.trim_ascii_start().len()
                }
                Err(error) if error.is_eof() => return None,
                // The member reports the error.
                Err(_) => buffer.len(),
            }
        };
        (length <= buffer.len()).then(|| buffer.split_to(length).freeze())
    }

    /// Decodes a message from the client. Returns `None` if it is malformed.
    pub(super) fn request(&self, bytes: &[u8]) -> Option<Sent> {
        let name = |name| format!("etcdserverpb.{name}Request");
        let request = match self.method {
            Method::Range | Method::RangeStream => {
                Request::Range(self.decode(&name("Range"), bytes)?)
            }
            Method::Put => Request::Put(self.decode(&name("Put"), bytes)?),
            Method::Delete => Request::Delete(self.decode(&name("DeleteRange"), bytes)?),
            Method::Txn => Request::Txn(self.decode(&name("Txn"), bytes)?),
            Method::Watch => {
                let request: pb::WatchRequest = self.decode(&name("Watch"), bytes)?;
                match request.request_union {
                    Some(RequestUnion::CreateRequest(create)) => Request::Watch(create),
                    Some(RequestUnion::CancelRequest(it)) => {
                        return Some(Sent::CancelWatch(it.watch_id));
                    }
                    _ => return Some(Sent::Ignored),
                }
            }
            Method::LeaseGrant => Request::LeaseGrant,
            Method::LeaseRevoke => {
                let request: pb::LeaseRevokeRequest = self.decode(&name("LeaseRevoke"), bytes)?;
                Request::LeaseRevoke(request.id)
            }
            Method::KeepAlive => {
                let request: pb::LeaseKeepAliveRequest =
                    self.decode(&name("LeaseKeepAlive"), bytes)?;
                Request::KeepAlive(request.id)
            }
            Method::Lock => {
                let request: v3lockpb::LockRequest = self.decode("v3lockpb.LockRequest", bytes)?;
                Request::Lock(request.name, request.lease)
            }
            Method::Campaign => {
                let request: v3electionpb::CampaignRequest =
                    self.decode("v3electionpb.CampaignRequest", bytes)?;
                Request::Lock(request.name, request.lease)
            }
            Method::Login => Request::Login,
            Method::Release | Method::Other | Method::OtherStream => self.other(),
        };
        Some(Sent::Request(request))
    }

    /// If `bytes` requests a lease for longer than `ttl`, returns the request for `ttl` instead.
    pub(super) fn shorten_lease(&self, bytes: &[u8], ttl: Duration) -> Option<Bytes> {
        if self.method != Method::LeaseGrant {
            return None;
        }
        let grant: pb::LeaseGrantRequest = self.decode("etcdserverpb.LeaseGrantRequest", bytes)?;
        let (id, ttl) = (grant.id, ttl.as_secs().max(1) as i64);
        if grant.ttl <= ttl {
            return None;
        }
        if !self.is_grpc {
            return Some(format!(r#"{{"ID": "{id}", "TTL": {ttl}}}"#).into());
        }
        let message = pb::LeaseGrantRequest { id, ttl }.encode_to_vec();
        let length = (message.len() as u32).to_be_bytes();
        Some([&[0][..], &length, &message].concat().into())
    }

    /// Returns the request that stands for a message which is not decoded.
    pub(super) fn other(&self) -> Request {
        Request::Other(self.path.clone())
    }

    /// Decodes a message from a member. A malformed one is summarized as a plain success.
    pub(super) fn response(&self, bytes: &[u8]) -> Received {
        let known = match self.is_grpc {
            true => self.known_response(bytes, &Value::Null),
            false => {
                let json: Value = serde_json::from_slice(bytes).unwrap_or_default();
                // Streams wrap each message in `result` or `error`.
                let status = json.get("error").unwrap_or(&json);
                if let Some(message) = status["message"].as_str() {
                    return Received::Reply(Reply::error(message));
                }
                self.known_response(bytes, json.get("result").unwrap_or(&json))
            }
        };
        known.unwrap_or_else(|| Received::Reply(Reply::ok(0, "OK".to_owned())))
    }

    fn known_response(&self, bytes: &[u8], json: &Value) -> Option<Received> {
        macro_rules! decode {
            ($package:ident, $name:ident) => {{
                let name = concat!(stringify!($package), ".", stringify!($name));
                match self.is_grpc {
                    true => from_frame::<quorate_proto::$package::$name>(bytes)?,
                    false => from_json(name, json)?,
                }
            }};
        }
        let reply = |header: &Option<pb::ResponseHeader>, text: &str| {
            let revision = header.as_ref().map_or(0, |header| header.revision);
            Reply::ok(revision, format!("{text} at revision {revision}"))
        };
        Some(Received::Reply(match self.method {
            Method::Watch => return Some(Received::Watch(decode!(etcdserverpb, WatchResponse))),
            Method::Range => {
                let response = decode!(etcdserverpb, RangeResponse);
                let text = summary::range_response(&response);
                let last = response.kvs.last().filter(|_| response.more);
                Reply {
                    truncated_at: last.map(|kv| Bytes::copy_from_slice(&kv.key)),
                    ..Reply::ok(response.header?.revision, text)
                }
            }
            Method::Put => Reply {
                wrote: true,
                ..reply(&decode!(etcdserverpb, PutResponse).header, "OK")
            },
            Method::Delete => {
                let response = decode!(etcdserverpb, DeleteRangeResponse);
                Reply {
                    wrote: response.deleted > 0,
                    ..reply(&response.header, &format!("{} deleted", response.deleted))
                }
            }
            Method::Txn => {
                let response = decode!(etcdserverpb, TxnResponse);
                let branch = if response.succeeded { "then" } else { "else" };
                Reply {
                    wrote: has_written(&response),
                    compare_failed: !response.succeeded,
                    ..reply(&response.header, &format!("`{branch}` branch"))
                }
            }
            Method::LeaseGrant => {
                let response = decode!(etcdserverpb, LeaseGrantResponse);
                let (lease, ttl) = (response.id, response.ttl);
                Reply {
                    lease: Some(lease),
                    ..Reply::ok(0, format!("lease {lease} granted, TTL {ttl} s"))
                }
            }
            Method::KeepAlive => match decode!(etcdserverpb, LeaseKeepAliveResponse).ttl {
                ..=0 => Reply::error(errors::LEASE_NOT_FOUND),
                ttl => Reply::ok(0, format!("renewed, TTL {ttl} s")),
            },
            Method::Lock => reply(&decode!(v3lockpb, LockResponse).header, "acquired"),
            Method::Release => reply(&decode!(v3lockpb, UnlockResponse).header, "released"),
            Method::Campaign => reply(&decode!(v3electionpb, CampaignResponse).header, "elected"),
            _ => return None,
        }))
    }

    fn decode<M: Message + Default>(&self, name: &str, bytes: &[u8]) -> Option<M> {
        if self.is_grpc {
            return from_frame(bytes);
        }
        let mut json = serde_json::from_slice(bytes).ok()?;
        remove_line_breaks(&mut json);
        from_json(name, &json)
    }
}

fn from_frame<M: Message + Default>(frame: &[u8]) -> Option<M> {
    let (is_compressed, length) = frame_header(frame)?;
    let body = frame[FRAME_HEADER_BYTES..].get(..length)?;
    if !is_compressed {
        return M::decode(body).ok();
    }
    let mut plain = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(body).take(MESSAGE_BYTES_MAX as u64);
    decoder.read_to_end(&mut plain).ok()?;
    M::decode(plain.as_slice()).ok()
}

fn from_json<M: Message + Default>(name: &str, json: &Value) -> Option<M> {
    let descriptor = DESCRIPTORS.get_message_by_name(name)?;
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(descriptor, json, &options);
    message.ok()?.transcode_to().ok()
}

/// Removes the line breaks that many base64 encoders insert, and that the gateway accepts.
fn remove_line_breaks(json: &mut Value) {
    match json {
        Value::String(text) => text.retain(|it| it != '\n' && it != '\r'),
        Value::Array(items) => items.iter_mut().for_each(remove_line_breaks),
        Value::Object(fields) => fields.values_mut().for_each(remove_line_breaks),
        _ => {}
    }
}

fn has_written(response: &pb::TxnResponse) -> bool {
    response.responses.iter().any(|it| match &it.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
        Some(Response::ResponseTxn(nested)) => has_written(nested),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::trace::fixture::put;

    fn codec(path: &str, content_type: &'static str) -> Codec {
        let header = (http::header::CONTENT_TYPE, content_type.parse().unwrap());
        Codec::new(path, &http::HeaderMap::from_iter([header]))
    }

    fn frame(is_compressed: bool, body: &[u8]) -> Vec<u8> {
        let length = (body.len() as u32).to_be_bytes();
        [&[u8::from(is_compressed)][..], &length, body].concat()
    }

    #[test]
    fn a_put_decodes_alike_from_grpc_gzip_and_json() {
        let expected = put("foo", "bar");
        let plain = expected.puts()[0].encode_to_vec();
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
        gzip.write_all(&plain).unwrap();
        let expected = Some(Sent::Request(expected));
        let grpc = codec("/etcdserverpb.KV/Put", "application/grpc+proto");
        assert_eq!(grpc.request(&frame(false, &plain)), expected);
        assert_eq!(
            grpc.request(&frame(true, &gzip.finish().unwrap())),
            expected
        );
        assert_eq!(grpc.request(&frame(true, &plain)), None);
        let json = br#"{"key": "Zm9v\n", "value": "YmFy", "unknown": 1}"#;
        assert_eq!(
            codec("/v3beta/kv/put", "text/plain").request(json),
            expected
        );
    }

    #[test]
    fn splitting_keeps_every_byte_wherever_chunks_end() {
        let json = [&b"{\"a\":\"}\"}"[..], b"{\"b\":{}}"].map(<[u8]>::to_vec);
        let frames = [frame(false, b"abc"), frame(false, b"")];
        for (content_type, messages) in [("text/plain", json), ("application/grpc", frames)] {
            let codec = codec("/v3/watch", content_type);
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for byte in messages.concat() {
                buffer.extend_from_slice(&[byte]);
                found.extend(codec.split(&mut buffer));
            }
            assert_eq!(found, messages);
        }
    }

    #[test]
    fn a_login_is_recorded_without_its_password() {
        let login = codec("/v3/auth/authenticate", "").request(br#"{"password":"secret"}"#);
        assert_eq!(login, Some(Sent::Request(Request::Login)));
        let add = codec("/v3/auth/user/add", "").request(br#"{"password":"secret"}"#);
        assert!(!format!("{add:?}").contains("secret"));
    }

    #[test]
    fn a_keep_alive_without_a_ttl_means_that_the_lease_is_gone() {
        let response = codec("/v3/lease/keepalive", "").response(br#"{"result":{"ID":"7"}}"#);
        let Received::Reply(reply) = response else {
            panic!("{response:?}")
        };
        assert_eq!(reply.error.as_deref(), Some(errors::LEASE_NOT_FOUND));
    }
}
