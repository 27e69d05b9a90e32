//! Tests a transaction that deletes an open-ended range, and then puts keys in that range.

use quorate_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use quorate_proto::mvccpb::event::EventType::{Delete, Put};
use quorate_testkit::Member;
use quorate_testkit::requests::{delete, get, open_watch, physical_compaction, put, txn};

#[tokio::test]
async fn replaced_keys_survive_a_compaction_and_a_restart() {
    let mut member = Member::single().started();
    member.put("dropped", "old").await;
    let revision = member.put("kept", "old").await + 1;
    let mut watch = open_watch(member.channel(), "kept", revision).await;
    assert!(watch.message().await.unwrap().unwrap().created);
    let replace = txn([
        RequestDeleteRange(delete("\0", "\0")),
        RequestPut(put("kept", "new")),
    ]);
    member.kv().txn(replace).await.unwrap();
    let events = watch.message().await.unwrap().unwrap().events;
    let types = Vec::from_iter(events.iter().map(|it| it.r#type()));
    assert_eq!(types, [Delete, Put]);

    for compacted in [revision, member.put("later", "").await] {
        let compaction = physical_compaction(compacted);
        member.kv().compact(compaction).await.unwrap();
        member.defragment().await;
        member.kill();
        member.start();
        let kv = member.range(get("kept")).await.kvs.remove(0);
        assert_eq!((kv.create_revision, kv.version), (revision, 1));
        assert_eq!(kv.value, "new");
        assert!(!member.has_key("dropped").await);
    }
}

/// The hash is the one that etcd 3.7.5 returns. Another would raise CORRUPT during a migration.
#[tokio::test]
async fn hash_after_replacing_every_key_is_etcds() {
    let member = Member::single().started();
    member.put("a", "1").await;
    member.put("b", "1").await;
    let compaction = physical_compaction(member.put("a", "2").await);
    member.kv().compact(compaction).await.unwrap();
    let replace = txn([
        RequestDeleteRange(delete("\0", "\0")),
        RequestPut(put("a", "3")),
        RequestPut(put("b", "3")),
    ]);
    member.kv().txn(replace).await.unwrap();
    assert_eq!(member.hash_kv(0).await, 1_569_057_041);
}
