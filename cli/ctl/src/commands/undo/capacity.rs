//! Finds out how much the members' databases can grow. Any one of them can raise NOSPACE.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb::StatusResponse;
use tokio::time::timeout;

use crate::health::{Metrics, client_for_member};

/// An unreachable member must not hold up the undo.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Stands for a disabled quota, and cannot overflow a sum.
const NO_QUOTA: u64 = u64::MAX / 2;

/// The size of a member's database.
#[derive(Clone, Copy)]
pub(super) struct Size {
    file_bytes: u64,
    in_use_bytes: u64,
}

/// The limits of one member.
pub(super) struct Capacity {
    pub(super) client: Client,
    pub(super) size: Size,
    pub(super) quota_bytes: u64,
    /// How much the data can grow before the volume is full. Only Quorate reports it.
    pub(super) room_bytes: Option<u64>,
    pub(super) is_quorate: bool,
}

/// Asks each endpoint of `client`, and each member that they list. Omits those that report no quota.
pub(super) async fn measure_all(client: &Client, cluster_id: u64) -> Vec<Capacity> {
    let endpoints = client.endpoints().iter();
    let given = endpoints.filter_map(|it| client.with_endpoint(it.clone()).ok());
    let listed = client.member_list(false).await.unwrap_or_default().members;
    // A proxy lists only itself, with ID 0.
    let members = listed.iter().filter(|member| member.id != 0);
    let members = members.filter_map(|member| client_for_member(client, member).ok());
    let measured = given
        .chain(members)
        .map(|it| Capacity::measure(it, cluster_id));
    join_all(measured).await.into_iter().flatten().collect()
}

impl Capacity {
    async fn measure(client: Client, cluster_id: u64) -> Option<Self> {
        let (status, text) = tokio::join!(in_time(client.status()), in_time(client.metrics()));
        let header = status.as_ref().and_then(|status| status.header);
        if header.is_some_and(|header| header.cluster_id != cluster_id) {
            return None;
        }
        let metrics = Metrics(text.as_deref().unwrap_or_default());
        // etcd 3.5 has its quota only in the metrics, and later versions give only root a status.
        let in_status = status
            .as_ref()
            .map(|it| it.db_size_quota)
            .filter(|it| *it != 0);
        let in_metrics = metrics.value("etcd_server_quota_backend_bytes", "");
        let quota = in_status.or(in_metrics.map(|it| it as i64))?;
        let room = metrics.value("quorate_disk_room_bytes", "");
        Some(Self {
            size: status
                .as_ref()
                .map(Size::in_status)
                .or_else(|| Size::in_metrics(&metrics))?,
            quota_bytes: u64::try_from(quota).unwrap_or(NO_QUOTA),
            room_bytes: room.filter(|room| *room >= 0.0).map(|room| room as u64),
            is_quorate: room.is_some(),
            client,
        })
    }

    /// Measures the database again, and returns whether the member has responded.
    pub(super) async fn refresh(&mut self) -> bool {
        let size = match in_time(self.client.status()).await {
            Some(status) => Some(Size::in_status(&status)),
            None => {
                let text = in_time(self.client.metrics()).await.unwrap_or_default();
                Size::in_metrics(&Metrics(&text))
            }
        };
        self.size = size.unwrap_or(self.size);
        size.is_some()
    }

    /// etcd compares its file's size with the quota, but fills the free pages before the file grows.
    pub(super) fn used_bytes(&self) -> u64 {
        let is_file_near_quota = self.size.file_bytes > self.quota_bytes / 20 * 19;
        if self.is_quorate || is_file_near_quota {
            self.size.file_bytes
        } else {
            self.size.in_use_bytes
        }
    }
}

impl Size {
    fn in_status(status: &StatusResponse) -> Self {
        Self {
            file_bytes: status.db_size.unsigned_abs(),
            in_use_bytes: status.db_size_in_use.unsigned_abs(),
        }
    }

    fn in_metrics(metrics: &Metrics<'_>) -> Option<Self> {
        let value = |name: &str| metrics.value(name, "").map(|value| value as u64);
        Some(Self {
            file_bytes: value("etcd_mvcc_db_total_size_in_bytes")?,
            in_use_bytes: value("etcd_mvcc_db_total_size_in_use_in_bytes")?,
        })
    }
}

async fn in_time<T, E>(call: impl Future<Output = Result<T, E>>) -> Option<T> {
    timeout(TIMEOUT, call).await.ok()?.ok()
}
