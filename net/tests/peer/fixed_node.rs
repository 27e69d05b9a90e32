//! A stub `LocalNode` that returns fixed responses.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Body;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{LeaseId, MemberId, Revision};
use quorate_net::peer::{IncomingSnapshot, LocalNode, Versions};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;
use tokio::sync::watch;

/// The member ID that the stub reports as removed.
pub(crate) const REMOVED: MemberId = MemberId(0xdead);
/// A lease that can be renewed.
pub(crate) const LEASE: LeaseId = LeaseId(77);
/// A lease whose renewal never completes.
pub(crate) const LEASE_STUCK: LeaseId = LeaseId(78);
/// A lease whose requests take as long as two quorum rounds over slow links.
pub(crate) const LEASE_SLOW: LeaseId = LeaseId(79);
/// A lease whose renewal exceeds the node's request timeout.
pub(crate) const LEASE_TIMED_OUT: LeaseId = LeaseId(80);

#[derive(Default)]
pub(crate) struct FixedNode {
    /// The Raft index and contents of each received snapshot.
    pub(crate) snapshots: Mutex<Vec<(u64, Vec<u8>)>>,
    /// The number of requests for [`LEASE_SLOW`] and [`LEASE_STUCK`].
    pub(crate) slow_requests: watch::Sender<usize>,
}

impl FixedNode {
    async fn await_slow_quorum(&self) {
        self.slow_requests.send_modify(|count| *count += 1);
        tokio::time::sleep(Duration::from_millis(1500)).await;
    }
}

impl LocalNode for FixedNode {
    async fn receive_snapshot<B>(
        &self,
        message: Message,
        mut snapshot: IncomingSnapshot<B>,
    ) -> Result<u64, String>
    where
        B: Body<Data = Bytes> + Send + Unpin,
        B::Error: std::fmt::Display,
    {
        let mut contents = Vec::new();
        while let Some(part) = snapshot.next().await? {
            contents.extend_from_slice(&part);
        }
        let bytes = contents.len() as u64;
        let index = message.snapshot.unwrap().metadata.index;
        self.snapshots.lock().unwrap().push((index, contents));
        Ok(bytes)
    }

    async fn promote(
        &self,
        _: MemberId,
        _: Option<http::HeaderValue>,
    ) -> Result<Vec<pb::Member>, RequestError> {
        Err(RequestError::NotLeader)
    }

    fn is_removed(&self, member: MemberId) -> bool {
        member == REMOVED
    }

    fn members(&self) -> Vec<pb::Member> {
        vec![pb::Member {
            id: 9,
            peer_urls: vec!["http://nine:1".to_owned()],
            ..pb::Member::default()
        }]
    }

    fn versions(&self) -> Versions {
        let (server, cluster) = ("3.7.1".to_owned(), "3.7.0".to_owned());
        Versions {
            server,
            storage: cluster.clone(),
            cluster,
        }
    }

    async fn lease_renew(&self, id: LeaseId) -> Result<i64, RequestError> {
        match id {
            LEASE => Ok(60),
            LEASE_STUCK => {
                self.slow_requests.send_modify(|count| *count += 1);
                std::future::pending().await
            }
            LEASE_SLOW => {
                self.await_slow_quorum().await;
                Ok(60)
            }
            LEASE_TIMED_OUT => Err(RequestError::Timeout),
            _ => Err(RequestError::LeaseNotFound),
        }
    }

    async fn lease_time_to_live(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, RequestError> {
        if id == LEASE_SLOW {
            self.await_slow_quorum().await;
        } else if id != LEASE {
            return Err(RequestError::LeaseNotFound);
        }
        let keys = if keys { vec!["k".into()] } else { Vec::new() };
        Ok(pb::LeaseTimeToLiveResponse {
            header: None,
            id: id.0,
            ttl: 5,
            granted_ttl: 60,
            keys,
        })
    }

    async fn hash_kv(&self, revision: Revision) -> Result<pb::HashKvResponse, RequestError> {
        if revision.0 > 10 {
            return Err(RequestError::FutureRev);
        }
        let header = Some(pb::ResponseHeader {
            revision: 10,
            ..Default::default()
        });
        Ok(pb::HashKvResponse {
            header,
            hash: 4,
            compact_revision: -1,
            hash_revision: 10,
        })
    }

    async fn downgrade_enabled(&self) -> Result<bool, RequestError> {
        Ok(false)
    }
}
