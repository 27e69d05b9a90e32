//! Benchmark workloads. Each is a gRPC method with an endless stream of requests.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::http2::{Connection, Method};

const KEY_BYTES: usize = 32;
const VALUE_BYTES: usize = 256;

/// The type of request that the clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    Put,
    /// Puts that write every key once, to populate the store.
    Fill,
    LinearizableGet,
    SerializableGet,
    /// Range reads of this many keys.
    Range(u64),
}

pub(super) enum Request {
    Put(pb::PutRequest),
    Range(pb::RangeRequest),
}

impl Request {
    /// Queues the request and returns its stream ID.
    pub(super) fn send(&self, connection: &mut Connection, method: &Method) -> u32 {
        match self {
            Self::Put(put) => connection.call(method, put),
            Self::Range(range) => connection.call(method, range),
        }
    }
}

impl Workload {
    pub(super) fn name(self) -> String {
        match self {
            Self::Put => "put".into(),
            Self::Fill => "fill".into(),
            Self::LinearizableGet => "get, linearizable".into(),
            Self::SerializableGet => "get, serializable".into(),
            Self::Range(keys) => format!("range of {keys}"),
        }
    }

    pub(super) fn method(self) -> &'static str {
        match self {
            Self::Put | Self::Fill => "KV/Put",
            _ => "KV/Range",
        }
    }

    /// Returns a function that generates the requests of one connection. `number` is that
    /// connection's index, `connections` is the total number of connections, and `keys` is the
    /// number of keys in the store.
    pub(super) fn requests(
        self,
        number: u64,
        connections: u64,
        keys: u64,
    ) -> impl FnMut() -> Request + Send {
        let mut random = SmallRng::seed_from_u64(number);
        let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
        let mut next = number;
        move || match self {
            Self::Put | Self::Fill => {
                let key = if self == Self::Fill {
                    next % keys
                } else {
                    random.random_range(0..keys)
                };
                next += connections;
                Request::Put(pb::PutRequest {
                    key: key_bytes(key),
                    value: value.clone(),
                    ..Default::default()
                })
            }
            Self::LinearizableGet | Self::SerializableGet => Request::Range(pb::RangeRequest {
                key: key_bytes(random.random_range(0..keys)),
                serializable: self == Self::SerializableGet,
                ..Default::default()
            }),
            Self::Range(limit) => {
                let first = random.random_range(0..keys.saturating_sub(limit).max(1));
                Request::Range(pb::RangeRequest {
                    key: key_bytes(first),
                    range_end: key_bytes(first + limit),
                    ..Default::default()
                })
            }
        }
    }
}

fn key_bytes(number: u64) -> Bytes {
    format!("{number:0KEY_BYTES$}").into()
}
