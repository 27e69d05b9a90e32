//! Keeps an undo within the cluster's quotas. A write over the storage quota raises NOSPACE, which
//! stops the writes of all clients.

use std::fmt;
use std::time::{Duration, Instant};

use quorate_etcd_cli::internal::escape_for_terminal;
use quorate_etcd_cli::table::size;
use quorate_net::client::Client;
use quorate_net::internal::PrefixQuota;

use super::error::UndoError;
use super::plan::{Plan, PlannedKey};
use crate::health::Metrics;
use crate::prefixes::fetch_report;

/// The size of a key's revisions, lease and framing in the database.
const ROW_OVERHEAD_BYTES: u64 = 64;
/// bbolt's page size, and the part of a page that etcd fills.
const PAGE_BYTES: u64 = 4096;
const PAGE_FILL_BYTES: u64 = PAGE_BYTES * 9 / 10;
/// A plan leaves this fraction of the quota to other clients, or else half of the free space.
const RESERVE_DIVISOR: u64 = 20;
/// A member adds 256 bytes to each put when it checks the quota.
const RESERVE_BYTES_MIN: u64 = 1024;
/// The longest time between two measurements while a plan is written.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A bound on the growth of the data.
#[derive(Clone, Debug)]
enum Limit {
    StorageQuota,
    Volume,
    PrefixQuota(String),
}

/// The size of a plan next to one limit.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    limit: Limit,
    needed_bytes: u64,
    usable_bytes: u64,
}

/// The size of a plan, and the cluster's limits.
pub(super) struct Space<'c> {
    client: &'c Client,
    /// Whether the members may be etcd, whose database has partly filled pages.
    is_paged: bool,
    pub(super) needed_bytes: u64,
    /// The storage quota or the volume, if known, and each prefix quota that the plan uses.
    pub(super) budgets: Vec<Budget>,
    storage: Option<Storage>,
}

/// The state for checking the database's size between writes.
struct Storage {
    limit: Limit,
    quota_bytes: u64,
    /// The size that the undo does not let the database exceed.
    ceiling_bytes: u64,
    /// The bytes that may be written before the next measurement.
    allowance_bytes: u64,
    measured_at: Instant,
}

/// One measurement of a member's database.
struct Database {
    file_bytes: u64,
    in_use_bytes: u64,
    /// 0 if the source does not report it.
    quota_bytes: u64,
}

impl<'c> Space<'c> {
    /// Estimates the size of `plan`, and compares it with the limits that the cluster reports.
    pub(super) async fn measure(client: &'c Client, plan: &mut Plan) -> Result<Self, UndoError> {
        let (metrics, report) = tokio::join!(client.metrics(), fetch_report(client));
        let metrics = metrics.unwrap_or_default();
        let room = Metrics(&metrics).value("quorate_disk_room_bytes", "");
        let mut space = Self {
            client,
            is_paged: room.is_none() && report.is_err(),
            needed_bytes: 0,
            budgets: Vec::new(),
            storage: None,
        };
        let quotas = report.map(|report| report.quotas).unwrap_or_default();
        let mut prefixes: Vec<_> = quotas.into_iter().filter_map(Budget::of_prefix).collect();
        for (_, keys) in plan.writes() {
            for key in keys.read()? {
                let key = key?;
                let bytes = space.stored_bytes(&key);
                space.needed_bytes += bytes;
                for budget in prefixes.iter_mut().filter(|it| it.applies_to(&key.key)) {
                    budget.needed_bytes += bytes;
                }
            }
        }
        // etcd 3.5 has its quota only in the metrics, and later versions give only root a status.
        let status = Database::from_status(client).await;
        let database = status.filter(|it| it.quota_bytes > 0);
        if let Some(database) = database.or_else(|| Database::from_metrics(&metrics)) {
            let room_bytes = room.filter(|room| *room >= 0.0).map(|room| room as u64);
            space.add_storage(&database, room_bytes);
        }
        let used = prefixes.into_iter().filter(|it| it.needed_bytes > 0);
        space.budgets.extend(used);
        Ok(space)
    }

    fn add_storage(&mut self, database: &Database, room_bytes: Option<u64>) {
        let quota_bytes = database.quota_bytes;
        let used = database.used_bytes(quota_bytes, self.is_paged);
        let (limit, free) = match (quota_bytes.saturating_sub(used), room_bytes) {
            (free, Some(room)) if room < free => (Limit::Volume, room),
            (free, _) => (Limit::StorageQuota, free),
        };
        let reserve = (quota_bytes / RESERVE_DIVISOR).min(free / 2);
        let reserve = reserve.max(RESERVE_BYTES_MIN);
        self.budgets.push(Budget {
            limit: limit.clone(),
            needed_bytes: self.needed_bytes,
            usable_bytes: free.saturating_sub(reserve),
        });
        self.storage = Some(Storage {
            limit,
            quota_bytes,
            // Other clients may use half of the reserve without stopping the undo.
            ceiling_bytes: (used + free).saturating_sub(reserve / 2),
            allowance_bytes: 0,
            measured_at: Instant::now(),
        });
    }

    pub(super) fn is_quota_known(&self) -> bool {
        self.storage.is_some()
    }

    /// Fails if the plan exceeds a limit.
    pub(super) fn check(&self) -> Result<(), UndoError> {
        let mut budgets = self.budgets.iter();
        match budgets.find(|it| it.needed_bytes > it.usable_bytes) {
            Some(budget) => Err(UndoError::NoSpace(Some(budget.clone()))),
            None => Ok(()),
        }
    }

    /// Fails if the rest of the plan no longer fits, because other clients have taken the space.
    /// Call this before writing `window`.
    pub(super) async fn admit(&mut self, window: &[PlannedKey]) -> Result<(), UndoError> {
        let bytes: u64 = window.iter().map(|key| self.stored_bytes(key)).sum();
        let Some(storage) = self.storage.as_mut().filter(|_| bytes > 0) else {
            return Ok(());
        };
        let is_outdated = storage.measured_at.elapsed() > MEASUREMENT_INTERVAL;
        if bytes > storage.allowance_bytes || is_outdated {
            if let Some(database) = Database::measure(self.client).await {
                let used = database.used_bytes(storage.quota_bytes, self.is_paged);
                let usable_bytes = storage.ceiling_bytes.saturating_sub(used);
                if self.needed_bytes > usable_bytes {
                    return Err(UndoError::NoSpace(Some(Budget {
                        limit: storage.limit.clone(),
                        needed_bytes: self.needed_bytes,
                        usable_bytes,
                    })));
                }
                storage.allowance_bytes = usable_bytes / 4;
            }
            storage.measured_at = Instant::now();
        }
        storage.allowance_bytes = storage.allowance_bytes.saturating_sub(bytes);
        self.needed_bytes -= bytes;
        Ok(())
    }

    /// A deletion counts as nothing, because it is the way out of a full cluster.
    fn stored_bytes(&self, key: &PlannedKey) -> u64 {
        let row = ROW_OVERHEAD_BYTES + (key.key.len() + key.value.len()) as u64;
        if key.action().is_delete() {
            0
        } else if self.is_paged {
            // bbolt keeps at least two rows together, on whole pages.
            let rows = (PAGE_FILL_BYTES / row).max(2);
            (rows * row).next_multiple_of(PAGE_BYTES).div_ceil(rows)
        } else {
            row
        }
    }
}

impl Database {
    async fn measure(client: &Client) -> Option<Self> {
        match Self::from_status(client).await {
            None => Self::from_metrics(&client.metrics().await.ok()?),
            found => found,
        }
    }

    async fn from_status(client: &Client) -> Option<Self> {
        let status = client.status().await.ok()?;
        Some(Self {
            file_bytes: status.db_size.try_into().ok()?,
            in_use_bytes: status.db_size_in_use.try_into().ok()?,
            quota_bytes: status.db_size_quota.try_into().unwrap_or(u64::MAX / 2),
        })
    }

    fn from_metrics(text: &str) -> Option<Self> {
        let value = |name: &str| Metrics(text).value(name, "");
        let quota = value("etcd_server_quota_backend_bytes")?;
        Some(Self {
            file_bytes: value("etcd_mvcc_db_total_size_in_bytes")? as u64,
            in_use_bytes: value("etcd_mvcc_db_total_size_in_use_in_bytes")? as u64,
            // A negative value disables the quota.
            quota_bytes: if quota > 0.0 {
                quota as u64
            } else {
                u64::MAX / 2
            },
        })
    }

    /// etcd compares its file's size with the quota, but fills the free pages before the file grows.
    fn used_bytes(&self, quota_bytes: u64, is_paged: bool) -> u64 {
        let is_file_near_quota = self.file_bytes > quota_bytes - quota_bytes / RESERVE_DIVISOR;
        if is_paged && !is_file_near_quota {
            self.in_use_bytes
        } else {
            self.file_bytes
        }
    }
}

impl Budget {
    /// Returns `None` if the user may not see the quota's prefix.
    fn of_prefix(quota: PrefixQuota) -> Option<Self> {
        Some(Self {
            limit: Limit::PrefixQuota(quota.prefix?),
            needed_bytes: 0,
            usable_bytes: quota.quota_bytes.saturating_sub(quota.used_bytes),
        })
    }

    fn applies_to(&self, key: &[u8]) -> bool {
        matches!(&self.limit, Limit::PrefixQuota(prefix) if key.starts_with(prefix.as_bytes()))
    }
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = match &self.limit {
            Limit::StorageQuota => "the storage quota".to_owned(),
            Limit::Volume => "the member's volume".to_owned(),
            Limit::PrefixQuota(prefix) => {
                format!("the quota of {}", escape_for_terminal(prefix.as_bytes()))
            }
        };
        let (needed, usable) = (size(self.needed_bytes), size(self.usable_bytes));
        write!(f, "about {needed}, and {limit} has space for {usable}")
    }
}
