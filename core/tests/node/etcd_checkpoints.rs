//! Tests the checkpoint reader and writer against `db` files written by real etcd servers.
//!
//! The fixtures are `member/snap/db` of etcd 3.7.1 and 3.5.1 after a few hundred requests,
//! truncated at bbolt's high-water mark. The expected hashes come from `etcdutl snapshot status` on
//! the original files. That hash is a CRC-32C over all bucket names, keys and values, so equal
//! hashes indicate equal contents.

use bytes::Bytes;
use expect_test::expect;
use quorate_core::files::checkpoint::bolt::{Database, MemoryFile, Written};
use quorate_core::files::checkpoint::{self, Contents, load};
use quorate_core::store::mvcc::Row;

const SINGLE: &[u8] = include_bytes!("../data/etcd-3.7.1-single.db.gz");
const THREE_M1: &[u8] = include_bytes!("../data/etcd-3.7.1-three-m1.db.gz");
const THREE_M2: &[u8] = include_bytes!("../data/etcd-3.7.1-three-m2.db.gz");
const AUTH_ALARM: &[u8] = include_bytes!("../data/etcd-3.7.1-auth-alarm.db.gz");
const ETCD_3_5: &[u8] = include_bytes!("../data/etcd-3.5.1.db.gz");

fn gunzip(bytes: &[u8]) -> Bytes {
    super::migration::gunzip(bytes).into()
}

fn read(db_file: &Bytes) -> (Contents, Vec<Row>) {
    Database::open(db_file.clone()).unwrap().check().unwrap();
    let loaded = load(db_file.clone()).unwrap();
    (
        loaded.contents,
        loaded.rows.collect::<Result<_, _>>().unwrap(),
    )
}

fn rewrite(db_file: &Bytes) -> (Bytes, Written) {
    let (contents, rows) = read(db_file);
    let (file, written) =
        checkpoint::write_database(MemoryFile::default(), &contents, rows.into_iter()).unwrap();
    (file.0.into(), written)
}

#[test]
fn rewritten_etcd_db_files_keep_their_etcdutl_hash() {
    let fixtures = [
        (gunzip(SINGLE), "847554a5"),
        (gunzip(THREE_M1), "91a85b50"),
        (gunzip(AUTH_ALARM), "8e8fbbbb"),
        (gunzip(ETCD_3_5), "7f72b34f"),
    ];
    for (db_file, hash) in fixtures {
        let (rewritten, written) = rewrite(&db_file);
        assert_eq!(format!("{:x}", written.hash), hash);
        assert_eq!(read(&rewritten), read(&db_file));
        assert!(
            rewritten.len() <= db_file.len(),
            "the rewritten file has {} bytes, the original only {}",
            rewritten.len(),
            db_file.len()
        );
    }
}

#[test]
fn different_db_files_of_one_etcd_cluster_rewrite_identically() {
    let (first, second) = (gunzip(THREE_M1), gunzip(THREE_M2));
    assert_ne!(first, second);
    assert_eq!(rewrite(&first), rewrite(&second));
}

#[test]
fn etcd_db_file_yields_its_history_in_revision_order() {
    let (contents, rows) = read(&gunzip(SINGLE));
    let compacted = contents.finished_compact.unwrap();
    assert_eq!(Some(compacted), contents.scheduled_compact);
    assert_eq!((compacted.0, rows.last().unwrap().main), (135, 257));
    assert!(rows.iter().any(|row| row.tombstone));
    assert!(rows.is_sorted_by_key(|row| (row.main, row.sub)));
}

#[test]
fn etcd_3_5_db_file_loads_without_a_storage_version() {
    let (contents, rows) = read(&gunzip(ETCD_3_5));
    assert_eq!(contents.storage_version, None);
    assert_eq!(contents.cluster_version.as_deref(), Some("3.5.0"));
    assert_eq!(contents.leases.len(), 1);
    assert_eq!(rows.last().unwrap().main, 63);
}

#[test]
fn etcd_db_file_yields_users_roles_alarms_and_learners() {
    let (contents, _) = read(&gunzip(AUTH_ALARM));
    let auth = &contents.auth;
    assert_eq!((auth.enabled, auth.revision), (Some(true), 9));
    let names: Vec<_> = auth
        .users
        .iter()
        .map(|user| (&user.name[..], &user.roles[..]))
        .collect();
    assert_eq!(
        names,
        [
            (&b"al<ice"[..], &["reader".to_owned()][..]),
            (b"root", &["root".to_owned()])
        ]
    );
    assert_eq!(auth.roles[0].key_permission.len(), 2);
    assert_eq!(contents.alarms.len(), 1);
    expect![[r#"
        ConfState {
            voters: [
                7383792418829112008,
            ],
            learners: [
                11885842042890164807,
            ],
            voters_outgoing: [],
            learners_next: [],
            auto_leave: false,
        }
    "#]]
    .assert_debug_eq(&contents.conf_state);
    let learners: Vec<_> = contents
        .members
        .iter()
        .map(|member| member.is_learner)
        .collect();
    assert_eq!(learners, [false, true]);
}
