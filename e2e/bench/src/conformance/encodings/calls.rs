//! Generates requests in canonical protobuf encoding, with boundary values in their fields. The
//! generator uses only a few keys, leases, users and roles, so that requests often touch the same
//! objects.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use quorate_proto::authpb;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::conformance::random::Sampler;

/// Stands for the ID of the most recently added member in a generated request. Each server assigns
/// its own member IDs, so this value is replaced with the real ID before the request is sent.
pub(super) const MEMBER_ID_PLACEHOLDER: u64 = 0x0067_7565_7374;

/// An encoded request, with its method, target member and user.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Call {
    /// The service and method name, such as `KV/Put`.
    pub(super) method: String,
    pub(super) message: Bytes,
    /// Selects the member that receives the call. The member's index is this value modulo the
    /// cluster size.
    pub(super) member: usize,
    /// The index of the user whose auth token the call carries. If this is `None` for all calls
    /// that are replayed together, authentication stays disabled.
    pub(super) user: Option<usize>,
}

impl fmt::Display for Call {
    /// Writes the format that [`Call::parse`] accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}=", self.method)?;
        for byte in &self.message {
            write!(f, "{byte:02x}")?;
        }
        write!(f, "@{}", self.member)?;
        self.user.map_or(Ok(()), |user| write!(f, "/{user}"))
    }
}

impl Call {
    /// Returns the service name, such as `KV`.
    pub(super) fn service(&self) -> &str {
        self.method.split('/').next().unwrap_or_default()
    }

    /// Parses `METHOD=HEX[@MEMBER[/USER]]`, such as `KV/Put=0a016b@0/1`. The default is member 0
    /// and no user.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (method, rest) = text
            .split_once('=')
            .ok_or_else(|| format!("invalid call {text}: expected METHOD=HEX"))?;
        let (digits, member) = rest.split_once('@').unwrap_or((rest, "0"));
        let (member, user) = member
            .split_once('/')
            .map_or((member, None), |(member, user)| (member, Some(user)));
        let member = member
            .parse()
            .map_err(|_| format!("invalid call {text}: expected a member number after `@`"))?;
        let user = user.map(str::parse).transpose();
        let pairs = digits.as_bytes().chunks(2).map(|pair| {
            let pair = std::str::from_utf8(pair).unwrap_or_default();
            u8::from_str_radix(pair, 16)
                .map_err(|_| format!("invalid call {text}: the message is not hexadecimal"))
        });
        Ok(Self {
            method: method.to_owned(),
            message: pairs.collect::<Result<Vec<_>, _>>()?.into(),
            member,
            user: user
                .map_err(|_| format!("invalid call {text}: expected a user number after `/`"))?,
        })
    }
}

const KEYS: [&[u8]; 8] = [
    b"a",
    b"b",
    b"c",
    b"ab",
    b"a\x00",
    b"\xff",
    b"\x00",
    b"\xff\xff",
];
const NAMES: [&str; 12] = [
    "a",
    "b",
    "c",
    "a",
    "b",
    "c",
    "root",
    "a b",
    "ü",
    "\u{202e}a\u{0}",
    "e\u{301}\u{10ffff}",
    "",
];
/// The Base64-encoded bcrypt hash of "a" at cost 4. Malformed password hashes are derived from it.
const HASH: &str =
    "JDJhJDA0JDdFcVk1ZUlZb1NZWTJ3cW5YNXBDaE9pVW1XNUU3Y0RoMHdXZ3ZzYklYWEtyVUZXdFRTQWFp";
/// Valid and invalid peer URLs.
const URLS: [&str; 40] = [
    "http://127.0.0.1:1",
    "http://127.0.0.1:2",
    "http://127.0.0.1:1",
    "http://127.0.0.1:2",
    "http://127.0.0.1:1/",
    "http://127.0.0.1",
    "http://127.0.0.1:0",
    "http://127.0.0.1:00002",
    "http://127.0.0.1:65536",
    "http://127.0.0.1:-1",
    "http://127.0.0.1:+1",
    "http://127.0.0.1:",
    "http://:1",
    "http://*:1",
    "http://{IP}:1",
    "http://[::1]:1",
    "http://[::1%25lo]:1",
    "http://::1:1",
    "http://[127.0.0.1]:1",
    "http://%31:1",
    "http://a%20b:1",
    "http://a b:1",
    "http://a_b:1",
    "http://ü:1",
    "http://a@127.0.0.1:1",
    "http://a:b@127.0.0.1:1",
    "http://127.0.0.1:1?a",
    "http://127.0.0.1:1#a",
    "http://127.0.0.1:1/a",
    "HTTP://127.0.0.1:1",
    "https://127.0.0.1:1",
    "ftp://127.0.0.1:1",
    "unix://a:1",
    "unix:///tmp/a",
    " http://127.0.0.1:1 ",
    "http://127.0.0.1:1,http://127.0.0.1:2",
    "//127.0.0.1:1",
    "http:127.0.0.1:1",
    "",
    "http://\u{7f}:1",
];
/// A lease TTL in seconds that outlasts any run, so results never depend on timing.
const TTL: i64 = 100_000;
/// Transaction nesting depths to test. They go up to just above 128, because the limit of 128
/// operations per transaction also limits the nesting depth.
const DEPTHS: [usize; 9] = [2, 3, 20, 33, 49, 60, 99, 127, 130];

/// A method name and an encoded request.
pub(super) type Encoded = (&'static str, Vec<u8>);

pub(super) fn encoded(method: &'static str, request: impl Message) -> Encoded {
    (method, request.encode_to_vec())
}

/// Generates random requests.
pub(super) struct CallGenerator<'a> {
    pub(super) random: &'a mut SmallRng,
}

impl Sampler for CallGenerator<'_> {
    fn random(&mut self) -> &mut SmallRng {
        self.random
    }
}

impl CallGenerator<'_> {
    pub(super) fn next(&mut self) -> Encoded {
        match self.random.random_range(0..1000) {
            0..240 => encoded("KV/Put", self.put()),
            240..340 => encoded("KV/Range", self.range()),
            340..420 => encoded("KV/DeleteRange", self.delete_range()),
            420..630 => encoded("KV/Txn", self.txn(0)),
            630..640 => encoded("KV/RangeStream", self.range()),
            640..645 => {
                let revision = self.pick(&[0, 1, -1, i64::MAX]);
                let physical = self.chance(50);
                let compact = pb::CompactionRequest { revision, physical };
                encoded("KV/Compact", compact)
            }
            645..850 => self.auth(),
            850..880 => self.cluster(),
            _ => self.lease_call(),
        }
    }

    fn key(&mut self) -> Bytes {
        match self.random.random_range(0..1000) {
            0 => Bytes::from(vec![b'k'; 40_000]),
            1..10 => Bytes::new(),
            _ => Bytes::from_static(self.pick(&KEYS)),
        }
    }

    fn range_end(&mut self) -> Bytes {
        self.default_or(60, Self::key)
    }

    fn value(&mut self) -> Bytes {
        let length = self.pick(&[0, 0, 1, 1, 2, 3, 130]);
        Bytes::from(vec![b'v'; length])
    }

    fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, 3, 1, 2, 3, 1, 2, 3, -7, i64::MIN])
    }

    fn put(&mut self) -> pb::PutRequest {
        let (ignore_value, ignore_lease) = (self.chance(12), self.chance(12));
        pb::PutRequest {
            key: self.key(),
            value: if ignore_value && !self.chance(5) {
                Bytes::new()
            } else {
                self.value()
            },
            lease: if !ignore_lease && self.chance(20) {
                self.lease()
            } else {
                0
            },
            prev_kv: self.chance(30),
            ignore_value,
            ignore_lease,
        }
    }

    fn range(&mut self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit: self.pick(&[0, 0, 0, 1, 2, -1]),
            revision: self.pick(&[0, 0, 0, 0, 0, 0, 0, 0, 1, -1, i64::MAX]),
            sort_order: self.pick(&[0, 0, 0, 1, 2, 3, -1]),
            sort_target: self.pick(&[0, 0, 0, 1, 2, 3, 4, 5, i32::MIN]),
            serializable: self.chance(30),
            keys_only: self.chance(20),
            count_only: self.chance(10),
            ..Default::default()
        }
    }

    fn delete_range(&mut self) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            prev_kv: self.chance(40),
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let target = self.random.random_range(0..5);
        let union_variant = if self.chance(90) {
            target
        } else {
            self.random.random_range(0..6)
        };
        let number = self.pick(&[0, 0, 1, 2, -1]);
        pb::Compare {
            result: self.pick(&[0, 1, 2, 3, 0, 1, 2, 3, 4, -1]),
            target: if self.chance(97) {
                target
            } else {
                self.pick(&[5, -1, i32::MAX])
            },
            key: self.key(),
            range_end: self.range_end(),
            target_union: match union_variant {
                0 => Some(TargetUnion::Version(number)),
                1 => Some(TargetUnion::CreateRevision(number)),
                2 => Some(TargetUnion::ModRevision(number)),
                3 => Some(TargetUnion::Value(self.value())),
                4 => Some(TargetUnion::Lease(number)),
                _ => None,
            },
        }
    }

    fn txn(&mut self, depth: usize) -> pb::TxnRequest {
        let compares = self.pick(&[0, 0, 1, 2]);
        let mut txn = pb::TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.operations(depth),
            failure: self.operations(depth),
        };
        if depth == 0 && self.chance(2) {
            for _ in 0..self.pick(&DEPTHS) {
                let request = Some(Request::RequestTxn(txn));
                txn = pb::TxnRequest {
                    success: vec![pb::RequestOp { request }],
                    ..Default::default()
                };
            }
        }
        txn
    }

    fn operations(&mut self, depth: usize) -> Vec<pb::RequestOp> {
        let count = if self.random.random_ratio(1, 300) {
            129
        } else {
            self.pick(&[0, 1, 1, 2, 3])
        };
        let operations = (0..count).map(|_| {
            let request = match self.random.random_range(0..100) {
                0..20 => Some(Request::RequestRange(self.range())),
                20..70 => Some(Request::RequestPut(self.put())),
                70..80 => Some(Request::RequestDeleteRange(self.delete_range())),
                80 => None,
                _ if depth < 2 => Some(Request::RequestTxn(self.txn(depth + 1))),
                _ => Some(Request::RequestPut(self.put())),
            };
            pb::RequestOp { request }
        });
        operations.collect()
    }

    fn lease_call(&mut self) -> Encoded {
        let id = self.lease();
        match self.random.random_range(0..10) {
            0..4 => {
                let ttl = self.pick(&[
                    TTL,
                    TTL,
                    TTL,
                    TTL + 1,
                    9_000_000_000,
                    9_000_000_001,
                    i64::MAX,
                ]);
                let id = if self.chance(5) { 0 } else { id };
                encoded("Lease/LeaseGrant", pb::LeaseGrantRequest { ttl, id })
            }
            4..6 => encoded("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id }),
            6 => encoded("Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id }),
            7..9 => {
                let keys = self.chance(50);
                let request = pb::LeaseTimeToLiveRequest { id, keys };
                encoded("Lease/LeaseTimeToLive", request)
            }
            _ => ("Lease/LeaseLeases", Vec::new()),
        }
    }

    fn name(&mut self) -> String {
        match self.random.random_range(0..3000) {
            0 => "n".repeat(self.pick(&[32_767, 32_768, 32_769, 70_000])),
            1..20 => "n".repeat(300),
            _ => self.pick(&NAMES).to_owned(),
        }
    }

    /// Returns a user name other than "root". `AuthEnable` fails unless a root user exists, so this
    /// keeps generated calls from enabling authentication.
    fn user_name(&mut self) -> String {
        let name = self.name();
        if name == "root" { "a".to_owned() } else { name }
    }

    fn hashed_password(&mut self) -> String {
        let (head, tail) = HASH.split_at(76);
        match self.random.random_range(0..16) {
            0..3 => HASH.to_owned(),
            3 => format!("{head}\n{tail}"),
            4 => format!("{head}\r\n{tail}\r\n"),
            5 => format!("\n\r\n{HASH}"),
            6 => format!("{HASH}="),
            7 => format!("{HASH}===="),
            8 => format!("{head} {tail}"),
            9 => HASH[..79].to_owned(),
            10 => format!("{}=", &HASH[..79]),
            11 => format!("{}==", &HASH[..78]),
            12 => format!("{}=\n=", &HASH[..78]),
            13 => "__--".to_owned(),
            14 => "//++".to_owned(),
            _ => self
                .pick(&[
                    "", "\n", "=", "YQ==", "YR==", "YQ", "YWI=", "YWJ=", "YQ==\n", "YQ=\r=",
                    "YQ==YQ==", "ü",
                ])
                .to_owned(),
        }
    }

    fn permission(&mut self) -> authpb::Permission {
        authpb::Permission {
            perm_type: self.pick(&[0, 1, 2, 0, 1, 2, 3, -1]),
            key: self.key(),
            range_end: self.range_end(),
        }
    }

    fn auth(&mut self) -> Encoded {
        let (name, role) = (self.user_name(), self.name());
        match self.random.random_range(0..40) {
            0..8 => {
                let options = self.pick(&[None, Some(false), Some(true), Some(true), Some(true)]);
                let password = self.pick(&["", "p", "ü"]).to_owned();
                let options = options.map(|no_password| authpb::UserAddOptions { no_password });
                let hashed_password = self.hashed_password();
                let add = pb::AuthUserAddRequest {
                    name,
                    password,
                    options,
                    hashed_password,
                };
                encoded("Auth/UserAdd", add)
            }
            8..11 => encoded("Auth/UserDelete", pb::AuthUserDeleteRequest { name }),
            11..16 => {
                let password = self.pick(&["", "", "", "p"]).to_owned();
                let hashed_password = self.hashed_password();
                let change = pb::AuthUserChangePasswordRequest {
                    name,
                    password,
                    hashed_password,
                };
                encoded("Auth/UserChangePassword", change)
            }
            16..20 => {
                let grant = pb::AuthUserGrantRoleRequest { user: name, role };
                encoded("Auth/UserGrantRole", grant)
            }
            20..22 => {
                let revoke = pb::AuthUserRevokeRoleRequest { name, role };
                encoded("Auth/UserRevokeRole", revoke)
            }
            22..25 => encoded("Auth/RoleAdd", pb::AuthRoleAddRequest { name: role }),
            25..27 => encoded("Auth/RoleDelete", pb::AuthRoleDeleteRequest { role }),
            27..32 => {
                let perm = self.chance(95).then(|| self.permission());
                let grant = pb::AuthRoleGrantPermissionRequest { name: role, perm };
                encoded("Auth/RoleGrantPermission", grant)
            }
            32..34 => {
                let (key, range_end) = (self.key(), self.range_end());
                let revoke = pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                };
                encoded("Auth/RoleRevokePermission", revoke)
            }
            34 => encoded("Auth/UserGet", pb::AuthUserGetRequest { name }),
            35 => encoded("Auth/RoleGet", pb::AuthRoleGetRequest { role }),
            36 => {
                let password = "p".to_owned();
                encoded(
                    "Auth/Authenticate",
                    pb::AuthenticateRequest { name, password },
                )
            }
            37 => (
                self.pick(&["Auth/AuthEnable", "Auth/AuthDisable"]),
                Vec::new(),
            ),
            38 => ("Auth/AuthStatus", Vec::new()),
            _ => (self.pick(&["Auth/UserList", "Auth/RoleList"]), Vec::new()),
        }
    }

    fn cluster(&mut self) -> Encoded {
        let count = self.pick(&[1, 1, 1, 1, 1, 1, 2, 0]);
        let peer_urls: Vec<_> = (0..count).map(|_| self.pick(&URLS).to_owned()).collect();
        let id = if self.chance(90) {
            MEMBER_ID_PLACEHOLDER
        } else {
            7
        };
        match self.random.random_range(0..20) {
            0..8 => {
                let is_learner = true;
                let add = pb::MemberAddRequest {
                    peer_urls,
                    is_learner,
                };
                encoded("Cluster/MemberAdd", add)
            }
            8..13 => {
                let update = pb::MemberUpdateRequest { id, peer_urls };
                encoded("Cluster/MemberUpdate", update)
            }
            13..17 => encoded("Cluster/MemberRemove", pb::MemberRemoveRequest { id }),
            17..19 => encoded("Cluster/MemberPromote", pb::MemberPromoteRequest { id }),
            _ => ("Cluster/MemberList", Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_round_trips_through_text() {
        let text = "KV/Put=0a016bff@2/1";
        let call = Call::parse(text).unwrap();
        assert_eq!(&call.message[..], b"\x0a\x01k\xff");
        assert_eq!((call.member, call.user), (2, Some(1)));
        assert_eq!(call.to_string(), text);
        for bad in ["KV/Put", "KV/Put=0x", "KV/Put=00@a", "KV/Put=00@0/a"] {
            assert!(Call::parse(bad).is_err(), "{bad}");
        }
    }
}
