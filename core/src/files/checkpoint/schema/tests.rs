//! Round-trip and validation tests for etcd's backend schema.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::authpb::{Permission, Role, User};
use quorate_proto::etcdserverpb::AlarmMember;

use super::super::bolt::without_checksum;
use super::*;
use crate::files::checkpoint::bolt::MemoryFile;
use crate::files::checkpoint::{DatabaseError, STORAGE_VERSION, load, write_database};
use crate::store::mvcc::Row;

const MINIMAL: &[u8] = include_bytes!("../../../../tests/data/etcd-formats-min.db");

fn database_bytes(contents: &Contents, rows: &[Row]) -> Bytes {
    let (file, _) = write_database(MemoryFile::default(), contents, rows.iter().cloned()).unwrap();
    file.0.into()
}

fn reload(bytes: Bytes) -> Result<(Contents, Vec<Row>), DatabaseError> {
    let loaded = load(bytes)?;
    Ok((loaded.contents, loaded.rows.collect::<Result<_, _>>()?))
}

fn lease(id: i64, ttl: i64, remaining_ttl: i64) -> Lease {
    Lease {
        id,
        ttl,
        remaining_ttl,
    }
}

fn full_contents() -> Contents {
    let alarm = |member_id, alarm| AlarmMember { member_id, alarm };
    let permission = Permission {
        perm_type: 2,
        key: Bytes::from_static(b"a"),
        range_end: Bytes::from_static(b"b"),
    };
    Contents {
        consistent_index: Index(77),
        term: Term(3),
        conf_state: ConfState::simple(vec![1, 0xffff_ffff_ffff_ffff], vec![2]),
        storage_version: Some(STORAGE_VERSION.to_owned()),
        scheduled_compact: Some(Revision(9)),
        finished_compact: Some(Revision(8)),
        leases: vec![lease(5, 60, 0), lease(-3, 7, 4)],
        alarms: vec![alarm(1, 1), alarm(1, 2)],
        auth: AuthContents {
            enabled: Some(true),
            revision: 12,
            users: vec![User {
                name: Bytes::from_static(b"root"),
                roles: vec!["root".to_owned()],
                ..User::default()
            }],
            roles: vec![Role {
                name: Bytes::from_static(b"root"),
                key_permission: vec![permission],
            }],
        },
        cluster_version: Some("3.7.0".to_owned()),
        downgrade: Some(Downgrade {
            target_version: "3.6.0".to_owned(),
            enabled: true,
        }),
        members: vec![
            MemberRecord {
                id: MemberId(1),
                peer_urls: vec!["http://a:1".to_owned()],
                ..MemberRecord::default()
            },
            MemberRecord {
                id: MemberId(0xab),
                peer_urls: vec!["http://b:1".to_owned(), "http://b:2".to_owned()],
                name: "b".to_owned(),
                client_urls: vec!["http://b:3".to_owned()],
                is_learner: true,
            },
        ],
        members_removed: vec![MemberId(0xdead)],
    }
}

fn some_rows() -> Vec<Row> {
    let row = |main, sub, tombstone, key_value: &'static [u8]| Row {
        main,
        sub,
        tombstone,
        key_value: Bytes::from_static(key_value),
    };
    // The last row is the placeholder that `etcdutl snapshot restore --bump-revision` writes.
    vec![
        row(2, 0, false, b"\x0a\x03foo"),
        row(3, 0, true, b"\x0a\x03foo"),
        row(3, 1, false, b"\x0a\x01x"),
        row(1_000, 0, false, b""),
    ]
}

#[test]
fn minimal_file_is_decoded_and_reproduced() {
    let (contents, rows) = reload(Bytes::from_static(MINIMAL)).unwrap();
    let id = 0x8e9e_05c5_2164_694d;
    let expected = Contents {
        consistent_index: Index(5),
        term: Term(2),
        conf_state: ConfState::simple(vec![id], vec![]),
        storage_version: Some("3.7.0".to_owned()),
        cluster_version: Some("3.7.0".to_owned()),
        downgrade: Some(Downgrade::default()),
        members: vec![MemberRecord {
            id: MemberId(id),
            peer_urls: vec!["http://localhost:2380".to_owned()],
            name: "default".to_owned(),
            client_urls: vec!["http://localhost:2379".to_owned()],
            is_learner: false,
        }],
        ..Contents::default()
    };
    assert_eq!(contents, expected);
    assert_eq!(contents.auth.revision, 1);
    let foo = Row {
        main: 2,
        sub: 0,
        tombstone: false,
        key_value: Bytes::from_static(b"\x0a\x03foo\x10\x02\x18\x02\x20\x01\x2a\x03bar"),
    };
    assert_eq!(rows, [foo]);
    assert!(without_checksum(&database_bytes(&contents, &rows)) == MINIMAL);
}

#[test]
fn all_fields_round_trip() {
    let (contents, rows) = reload(database_bytes(&full_contents(), &some_rows())).unwrap();
    assert_eq!(contents, full_contents());
    assert_eq!(rows, some_rows());
    assert_eq!(
        reload(database_bytes(&Contents::default(), &[])).unwrap(),
        (Contents::default(), vec![])
    );
}

#[test]
fn encoding_is_independent_of_list_order() {
    let mut reversed = full_contents();
    reversed.leases.reverse();
    reversed.alarms.reverse();
    reversed.members.reverse();
    assert_eq!(
        database_bytes(&reversed, &[]),
        database_bytes(&full_contents(), &[])
    );
}

#[test]
fn json_matches_etcd() {
    let text = |json: Vec<u8>| String::from_utf8(json).unwrap();
    let mut member = full_contents().members[1].clone();
    assert_eq!(
        text(member.to_json()),
        r#"{"id":171,"peerURLs":["http://b:1","http://b:2"],"isLearner":true,"name":"b","clientURLs":["http://b:3"]}"#
    );
    member.name = "<b>".to_owned();
    assert!(text(member.to_json()).contains(r#""name":"\u003cb\u003e""#));
    assert_eq!(MemberRecord::from_json(&member.to_json()).unwrap(), member);
    let bare =
        MemberRecord::from_json(br#"{"id":1,"peerURLs":null,"clientURLs":null,"isPromote":false}"#)
            .unwrap();
    assert_eq!(
        bare,
        MemberRecord {
            id: MemberId(1),
            ..MemberRecord::default()
        }
    );
    assert_eq!(text(bare.to_json()), r#"{"id":1,"peerURLs":[]}"#);
    let state = |voters, learners| {
        text(to_go_json(&ConfStateJson(ConfState::simple(
            voters, learners,
        ))))
    };
    assert_eq!(
        state(vec![1, 2], vec![]),
        r#"{"voters":[1,2],"auto_leave":false}"#
    );
    assert_eq!(
        state(vec![1], vec![3]),
        r#"{"voters":[1],"learners":[3],"auto_leave":false}"#
    );
    assert_eq!(
        text(to_go_json(&Downgrade::default())),
        r#"{"target-version":"","enabled":false}"#
    );
}

#[test]
fn unsupported_versions_are_rejected_with_etcd_messages() {
    let rejection = |version: &str| {
        let contents = Contents {
            storage_version: Some(version.to_owned()),
            ..Contents::default()
        };
        reload(database_bytes(&contents, &[]))
            .err()
            .map(|error| error.to_string())
    };
    for supported in ["3.5.0", "3.6.0", "3.7.0", "3.7.4-alpha.0"] {
        assert_eq!(rejection(supported), None, "{supported}");
    }
    for (version, message) in [
        ("3.8.0", "version \"3.8.0\" is not supported"),
        ("3.3.9", "version \"3.4.0\" is not supported"),
        ("4.0.0", "changing major storage version is not supported"),
    ] {
        assert_eq!(rejection(version).as_deref(), Some(message));
    }
    for junk in ["", "3", "3.7", "3.7.x", "3.7.0.1", "v3.7.0"] {
        assert!(
            matches!(rejection(junk), Some(text) if text.contains("is not a version")),
            "{junk}"
        );
    }
}

/// Returns a database that has one bucket with one key-value pair.
fn single_pair_database(bucket: &str, key: &[u8], value: &[u8]) -> Bytes {
    let mut writer = crate::files::checkpoint::bolt::Writer::new(MemoryFile::default()).unwrap();
    writer.bucket(bucket.as_bytes()).unwrap();
    writer.put(key, value).unwrap();
    writer.finish().unwrap().0.0.into()
}

#[test]
fn invalid_records_are_rejected_with_their_bucket_name() {
    let rejected = |bucket: &str, key: &[u8], value: &[u8]| {
        let result = reload(single_pair_database(bucket, key, value));
        matches!(result, Err(DatabaseError::Record { bucket: found, .. }) if found == bucket)
    };
    for key in [
        &b"short"[..],
        b"\0\0\0\0\0\0\0\x02-\0\0\0\0\0\0\0\0",
        b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0x",
        b"\xff\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0",
    ] {
        assert!(rejected("key", key, b""), "{key:?}");
    }
    assert!(rejected("meta", b"consistent_index", b"1"));
    assert!(rejected("meta", b"confState", b"{"));
    assert!(rejected("meta", b"storageVersion", b"\xff"));
    assert!(rejected("meta", b"scheduledCompactRev", b"5"));
    assert!(rejected("auth", b"authRevision", b""));
    assert!(rejected("cluster", b"downgrade", b"no"));
    assert!(rejected("lease", b"00000000", b"\xff"));
    assert!(rejected("authUsers", b"root", b"\xff"));
    assert!(rejected("authRoles", b"root", b"\x0a\x7froot"));
    assert!(rejected("alarm", b"\xff", b""));
    assert!(rejected("members", b"+1", br#"{"id":1}"#));
    assert!(rejected("members", b"2", br#"{"id":1}"#));
    assert!(rejected("members_removed", b"xyz", b""));
    assert!(rejected("members_removed", b"0a", b""));
    assert!(rejected("lease", b"\0\0\0\0\0\0\0\x02", b"\x08\x01"));
    assert!(rejected("authUsers", b"mallory", b"\x0a\x04root"));
    assert!(rejected("authRoles", b"reader", b"\x0a\x04root"));
    assert!(rejected("alarm", b"\x10\x01\x08\x01", b""));
    assert!(reload(single_pair_database("unknown", b"key", b"value")).is_ok());
}

#[test]
fn missing_auth_revision_defaults_to_one() {
    let (contents, _) = reload(single_pair_database("auth", b"authEnabled", &[0])).unwrap();
    assert_eq!(
        (contents.auth.enabled, contents.auth.revision),
        (Some(false), 1)
    );
}

fn contents() -> impl Strategy<Value = Contents> {
    let lists = (
        proptest::collection::btree_map(any::<u64>(), any::<(i64, i64)>(), 0..300),
        proptest::collection::btree_map(any::<u64>(), (".{0,40}", any::<bool>(), ".{0,30}"), 0..12),
        proptest::collection::btree_set(any::<u64>(), 0..200),
        proptest::collection::btree_map(
            proptest::collection::vec(any::<u8>(), 1..40),
            proptest::collection::vec(any::<u8>(), 0..90),
            0..60,
        ),
    );
    (any::<(u64, u64, Option<bool>, u64)>(), lists).prop_map(
        |(numbers, (leases, members, removed, users))| {
            let (index, term, enabled, revision) = numbers;
            let leases = leases
                .into_iter()
                .map(|(id, (ttl, left))| lease(id as i64, ttl, left));
            let users = users.into_iter().map(|(name, password)| User {
                name: name.into(),
                password: password.into(),
                ..User::default()
            });
            Contents {
                consistent_index: Index(index),
                term: Term(term),
                leases: leases.collect(),
                auth: AuthContents {
                    enabled,
                    revision,
                    users: users.collect(),
                    roles: Vec::new(),
                },
                members: members
                    .into_iter()
                    .map(|(id, (url, is_learner, name))| MemberRecord {
                        id: MemberId(id),
                        peer_urls: vec![url],
                        name,
                        client_urls: Vec::new(),
                        is_learner,
                    })
                    .collect(),
                members_removed: removed.into_iter().map(MemberId).collect(),
                ..Contents::default()
            }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_contents_round_trip(contents in contents()) {
        let (mut read, rows) = reload(database_bytes(&contents, &[])).unwrap();
        // Decoding orders members by their bucket keys, which are hexadecimal strings. Sort them
        // numerically to match the input.
        read.members.sort_by_key(|member| member.id);
        read.members_removed.sort_unstable();
        prop_assert_eq!(read, contents);
        prop_assert!(rows.is_empty());
    }

    #[test]
    fn corrupt_contents_never_panic(at in 0..16_384_usize, junk in any::<u8>()) {
        let mut bytes = MINIMAL.to_vec();
        bytes[at] = junk;
        // Success and failure are both acceptable, as long as decoding does not panic or hang.
        drop(reload(bytes.into()));
    }
}
