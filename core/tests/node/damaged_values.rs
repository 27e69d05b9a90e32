//! Tests how a member serves with a damaged file-backed value, and how it repairs the value.

use std::time::Duration;

use quorate_core::files::checkpoint::DATABASE;
use quorate_core::primitives::error::{Code, RequestError};
use quorate_core::primitives::repair::ValueCopy;
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::protocol::interface::{Input, Request, Response};
use quorate_core::store::watch::{Hub, HubConfig};
use quorate_proto::etcdserverpb as pb;

use super::client::{put_if_equal, put_request};
use super::cluster::Cluster;

fn large() -> String {
    "large".repeat(1000)
}

impl Cluster {
    pub(crate) fn fetch_values(&mut self, id: u64) {
        let queries: Vec<_> = self.value_queries.extract_if(.., |it| it.0 == id).collect();
        for (_, query) in queries {
            let respond = |member: &MemberId| {
                let copy = self
                    .nodes
                    .get(&member.0)
                    .map(|it| it.view().copy_value(query.id));
                (*member, copy.unwrap_or(ValueCopy::Unavailable))
            };
            let copies: Vec<_> = query.members.iter().map(respond).collect();
            self.handle(id, Input::ValueFetched(query.id, copies));
        }
    }

    /// Returns a cluster whose members read `key0` to `key2` from their checkpoints.
    pub(crate) fn with_file_backed_values(size: u64) -> Self {
        let mut cluster = Self::new(size);
        cluster.put_keys(3, &large());
        for id in 1..=size {
            cluster.wait_until_caught_up(id);
            cluster.checkpoint(id);
        }
        cluster.restart_all();
        cluster
    }

    pub(crate) fn damage(&mut self, id: u64, key: usize) {
        assert!(
            self.node(id)
                .view()
                .corrupt_file_backed_value(DATABASE, |_| key)
        );
    }

    fn try_read(&self, id: u64, key: &str) -> Result<pb::RangeResponse, RequestError> {
        let key = key.to_owned().into();
        self.nodes[&id].view().range(&pb::RangeRequest {
            key,
            ..Default::default()
        })
    }

    /// Replaces `key0` with "new" if it still has its original value.
    fn swap(&mut self, id: u64) -> Result<Response, RequestError> {
        let txn = put_if_equal("key0", &large(), put_request("key0", "new"));
        let ticket = self.propose(id, |it| it.txn = Some(txn));
        self.response(ticket)
    }

    fn put_with_prev_kv(&mut self, id: u64) -> Result<Response, RequestError> {
        let put = pb::PutRequest {
            prev_kv: true,
            ..put_request("key0", "new")
        };
        let ticket = self.propose(id, |it| it.put = Some(put));
        self.response(ticket)
    }
}

#[test]
fn members_with_different_damaged_values_repair_each_other_and_their_files() {
    let mut cluster = Cluster::with_file_backed_values(3);
    let (hash, checkpoints) = (
        cluster.node(1).view().hash_kv(Revision(0)),
        cluster.checkpoints.len(),
    );
    for id in 1..=3 {
        cluster.damage(id, id as usize - 1);
        let error = cluster.try_read(id, &format!("key{}", id - 1)).unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        cluster.try_read(id, &format!("key{}", id % 3)).unwrap();
    }
    cluster.run_steps(10);
    assert!(
        cluster
            .nodes
            .values()
            .all(|it| it.view().hash_kv(Revision(0)) == hash)
    );
    assert_eq!(cluster.checkpoints.len(), checkpoints + 3);
}

#[test]
fn a_damaged_value_is_unavailable_so_that_clients_try_another_member() {
    let mut cluster = Cluster::with_file_backed_values(1);
    cluster.damage(1, 0);
    let view = cluster.node(1).view();
    let errors = [
        cluster.try_read(1, "key0").unwrap_err(),
        view.get(b"key0").unwrap_err(),
        view.history((0, 0), usize::MAX).unwrap_err(),
        view.hash_kv(Revision(0)).unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.code(), Code::Unavailable);
        let message = error.message();
        assert!(message.starts_with("quorate: this member cannot read a value: "));
        assert!(message.contains(DATABASE) && !message.contains("key0"));
        let same_text = RequestError::Other(message.to_owned().into());
        assert_eq!(same_text.code(), Code::Unknown);
    }
}

#[test]
fn a_wrong_copy_is_rejected() {
    let mut cluster = Cluster::with_file_backed_values(1);
    cluster.damage(1, 0);
    cluster.try_read(1, "key0").unwrap_err();
    cluster.flush(1);
    let id = cluster.value_queries[0].1.id;
    let copy = ValueCopy::Found(vec![0; id.length].into());
    cluster.handle(1, Input::ValueFetched(id, vec![(MemberId(2), copy)]));
    assert_eq!(cluster.node(1).damaged_values(), 1);
}

#[test]
fn a_write_that_needs_a_damaged_value_waits_for_the_copy() {
    for write in [Cluster::swap, Cluster::put_with_prev_kv] {
        let mut cluster = Cluster::with_file_backed_values(3);
        cluster.damage(1, 0);
        match write(&mut cluster, 1).unwrap() {
            Response::Put(put) => assert_eq!(put.prev_kv.unwrap().value, large()),
            other => assert!(matches!(other, Response::Txn(txn) if txn.succeeded)),
        }
        assert_eq!(cluster.read(1, "key0").as_deref(), Some("new"));
    }
}

#[test]
fn a_quorum_without_a_copy_serves_other_requests_until_a_member_with_one_returns() {
    let mut cluster = Cluster::with_file_backed_values(3);
    cluster.nodes.remove(&3);
    cluster.wait_for_leader();
    (1..=2).for_each(|id| cluster.damage(id, 0));
    cluster.put(1, "other", "value").unwrap();
    cluster.call(1, Request::Checkpoint).unwrap_err();
    cluster.run_for(Duration::from_secs(5));
    let error = cluster.swap(1).unwrap_err();
    assert!(matches!(error, RequestError::DamagedValue { .. }));
    cluster.put(1, "other", "value").unwrap();
    cluster.restart(3);
    cluster.run_until("the repair", |it| it.nodes[&1].damaged_values() == 0);
    cluster.swap(1).unwrap();
}

#[test]
fn a_sole_member_heals_once_the_key_is_overwritten_and_compacted() {
    let mut cluster = Cluster::with_file_backed_values(1);
    cluster.damage(1, 0);
    assert_eq!(cluster.put_with_prev_kv(1), Err(RequestError::Timeout));
    assert_eq!(cluster.read(1, "key0").as_deref(), Some("new"));
    cluster.compact(1, 5, true).unwrap();
    cluster.run_until("the repair", |it| it.nodes[&1].damaged_values() == 0);
    cluster.checkpoint(1);
}

#[test]
fn a_stalled_member_stops_only_once_a_quorum_without_it_has_compacted_the_value() {
    let mut cluster = Cluster::with_file_backed_values(3);
    let (leader, stalled) = (cluster.leader(), cluster.follower());
    let other = 6 - leader - stalled;
    cluster.damage(stalled, 0);
    cluster.partitioned = vec![stalled];
    cluster.swap(leader).unwrap();
    cluster.compact(other, 5, true).unwrap();
    cluster.checkpoint(other);
    cluster.nodes.remove(&other);
    cluster.partitioned.clear();
    cluster.run_for(Duration::from_secs(10));
    cluster.put(leader, "other", "value").unwrap();
    assert_eq!(cluster.status(stalled).revision, Revision(4));
    cluster.restart(other);
    let reason = cluster.wait_for_exit(stalled).to_string();
    assert!(reason.contains("no other member can supply it"), "{reason}");
}

#[test]
fn only_the_watch_that_needs_a_damaged_value_is_canceled() {
    let mut cluster = Cluster::with_file_backed_values(1);
    let (view, now) = (cluster.node(1).view(), cluster.now);
    let mut hub = Hub::new(HubConfig {
        response_bytes_max: 1 << 20,
        progress_interval: Duration::from_secs(600),
        seed: 0,
    });
    let streams = [false, true].map(|prev_kv| {
        let create = pb::WatchCreateRequest {
            key: "key0".into(),
            prev_kv,
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let stream = hub.open(now);
        hub.handle(now, stream, pb::WatchRequest { request_union }, &view);
        assert!(hub.next(stream, &view).unwrap().response.created);
        stream
    });
    cluster.damage(1, 0);
    cluster.put(1, "key0", "new").unwrap();
    hub.advance(now, &view);
    let [plain, with_prev_kv] = streams.map(|it| hub.next(it, &view).unwrap());
    assert!(!plain.is_damaged && plain.response.events.len() == 1);
    assert!(with_prev_kv.is_damaged && with_prev_kv.response.events.is_empty());
}

#[test]
fn wide_damage_is_repaired_without_holding_every_copy_in_memory() {
    const KEYS: u64 = 2000;
    let mut cluster = Cluster::new(3);
    cluster.put_keys(KEYS, &large());
    for id in 1..=3 {
        cluster.wait_until_caught_up(id);
        cluster.checkpoint(id);
    }
    cluster.restart_all();
    for key in 0..KEYS {
        cluster.damage(1, key as usize);
        cluster.try_read(1, &format!("key{key}")).unwrap_err();
    }
    let checkpoints = cluster.checkpoints.len();
    cluster.run_until("the repair", |it| {
        it.checkpoints.len() > checkpoints && it.nodes[&1].damage().is_empty()
    });
    let cached = cluster.node(1).view().value_usage().cached_bytes();
    assert!(cached < KEYS as usize * large().len() * 3 / 5, "{cached}");
    cluster.restart(1);
    let hashes = [1, 2].map(|id| cluster.node(id).view().hash_kv(Revision(0)).unwrap());
    assert_eq!(hashes[0], hashes[1]);
}

#[test]
fn a_sole_member_stops_instead_of_waiting_forever_for_a_value() {
    let mut cluster = Cluster::with_file_backed_values(1);
    cluster.damage(1, 0);
    cluster.swap(1).unwrap_err();
    let reason = cluster.wait_for_exit(1).to_string();
    assert!(reason.contains("no other member can supply it"), "{reason}");
}
