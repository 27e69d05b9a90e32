//! Backward compatibility test: data written by earlier releases must load completely.
//!
//! `tests/data/release-1` is the data directory of a killed member of the first release (format
//! version 1, which is etcd 3.7's file format). It has a checkpoint and a WAL with later entries.
//! The expected values are that member's responses just before it was killed.

use std::io::Read as _;
use std::path::Path;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{authenticate, with_token};
use quorate_testkit::{Member, requests};

const FILES: [(&str, &[u8]); 3] = [
    ("snap/db", include_bytes!("../data/release-1/db.gz")),
    (
        "snap/0000000000000002-000000000000001b.snap",
        include_bytes!("../data/release-1/0000000000000002-000000000000001b.snap.gz"),
    ),
    (
        "wal/0000000000000000-0000000000000000.wal",
        include_bytes!("../data/release-1/0000000000000000-0000000000000000.wal.gz"),
    ),
];

const LEASE: i64 = 0x13b0_a296_ca26_0c4b;

fn unpack(data_dir: &Path) {
    for (name, compressed) in FILES {
        let path = data_dir.join("member").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut content = Vec::new();
        flate2::read::GzDecoder::new(compressed)
            .read_to_end(&mut content)
            .unwrap();
        std::fs::write(path, content).unwrap();
    }
}

async fn range(
    member: &Member,
    token: &str,
    request: pb::RangeRequest,
) -> Vec<(String, String, i64)> {
    let response = member.kv().range(with_token(token, request)).await;
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let kvs = response.unwrap().into_inner().kvs;
    kvs.iter()
        .map(|kv| (text(&kv.key), text(&kv.value), kv.lease))
        .collect()
}

fn row(key: &str, value: &str, lease: i64) -> (String, String, i64) {
    (key.to_owned(), value.to_owned(), lease)
}

#[tokio::test]
async fn data_directory_of_the_first_release_loads_completely() {
    let mut member = Member::single();
    unpack(&member.data_dir);
    member.start();
    for _ in 0..2 {
        let mut auth = member.auth();
        let root = auth.authenticate(authenticate("root", "secret")).await;
        let root = root.unwrap().into_inner().token;

        let all = requests::range("\0", "\0");
        let expected = [
            row("binary", "café \u{1}", 0),
            row("fruit/apple", "v5", 0),
            row("fruit/fig", "late", 0),
            row("leased/one", "1", LEASE),
            row("leased/two", "2", LEASE),
        ];
        assert_eq!(range(&member, &root, all.clone()).await, expected);
        let earlier = pb::RangeRequest { revision: 5, ..all };
        assert_eq!(
            range(&member, &root, earlier).await,
            [row("fruit/apple", "v4", 0)]
        );

        let hash = with_token(&root, pb::HashKvRequest { revision: 15 });
        let hash = member.maintenance().hash_kv(hash).await;
        let hash = hash.unwrap().into_inner();
        assert_eq!((hash.hash, hash.compact_revision), (2_875_662_828, 5));

        let lease = pb::LeaseTimeToLiveRequest {
            id: LEASE,
            keys: true,
        };
        let lease = with_token(&root, lease);
        let lease = member.lease().lease_time_to_live(lease).await;
        let lease = lease.unwrap().into_inner();
        assert_eq!((lease.granted_ttl, lease.keys.len()), (1_000_000_000, 2));

        let users = auth
            .user_list(with_token(&root, pb::AuthUserListRequest {}))
            .await;
        assert_eq!(users.unwrap().into_inner().users, ["ada", "root"]);
        let role = pb::AuthRoleGetRequest {
            role: "gardener".into(),
        };
        let role = auth.role_get(with_token(&root, role)).await.unwrap();
        let [permission] = &role.get_ref().perm[..] else {
            panic!("expected exactly one permission: {role:?}");
        };
        assert_eq!(
            (&permission.key[..], &permission.range_end[..]),
            (&b"fruit/"[..], &b"fruit0"[..])
        );
        let ada = authenticate("ada", "lovelace");
        auth.authenticate(ada).await.unwrap();

        // Restart, so that the loop's second iteration checks the data files after the current
        // release has rewritten them.
        member.terminate();
        member.start();
    }
}
