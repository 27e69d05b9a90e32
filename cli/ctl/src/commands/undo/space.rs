//! Keeps an undo within the cluster's quotas. A write over the storage quota raises NOSPACE, which
//! stops the writes of all clients.

use std::cmp::Reverse;
use std::fmt;
use std::time::{Duration, Instant};

use quorate_etcd_cli::keys::escape_for_terminal;
use quorate_etcd_cli::table::size;
use quorate_net::client::Client;
use quorate_net::member_report::PrefixQuota;

use super::capacity::{self, Capacity};
use super::error::UndoError;
use super::plan::{Plan, PlannedKey};
use crate::prefixes::fetch_report;

/// The size of a key's revisions, lease and framing in the database.
const ROW_OVERHEAD_BYTES: u64 = 64;
/// bbolt's page size, and the part of a page that etcd fills.
const PAGE_BYTES: u64 = 4096;
const PAGE_FILL_BYTES: u64 = PAGE_BYTES * 9 / 10;
/// A plan leaves this fraction of a limit to other clients, or else half of the free space.
const RESERVE_DIVISOR: u64 = 20;
/// A member adds 256 bytes to each put when it checks the quota.
const RESERVE_BYTES_MIN: u64 = 1024;
/// A plan of this size needs no known quota, because one ordinary put can be larger.
const SMALL_PLAN_BYTES: u64 = 1 << 20;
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
pub(super) struct Space {
    /// Whether a member may be etcd, whose database has partly filled pages.
    is_paged: bool,
    /// The size of the keys that remain to be written.
    pub(super) needed_bytes: u64,
    /// The tightest storage quota or volume, if known, and each prefix quota that the plan uses.
    pub(super) budgets: Vec<Budget>,
    is_quota_missing: bool,
    /// The members that are measured between writes, with the least space last.
    members: Vec<MemberSpace>,
    /// The bytes that may be written before the next measurement.
    allowance_bytes: u64,
    measured_at: Instant,
}

/// The tighter of one member's storage quota and volume.
struct MemberSpace {
    capacity: Capacity,
    limit: Limit,
    usable_bytes: u64,
    /// The size that the undo does not let the database exceed.
    ceiling_bytes: u64,
}

impl Space {
    /// Estimates the size of `plan`, and compares it with the limits that the cluster reports.
    pub(super) async fn measure(client: &Client, plan: &mut Plan) -> Result<Self, UndoError> {
        let capacities = capacity::measure_all(client, plan.subject.cluster_id);
        let (capacities, report) = tokio::join!(capacities, fetch_report(client));
        let mut members = Vec::from_iter(capacities.into_iter().map(MemberSpace::new));
        members.sort_by_key(|member| Reverse(member.usable_bytes));
        let mut space = Self {
            is_paged: members.is_empty() || members.iter().any(|it| !it.capacity.is_quorate),
            needed_bytes: 0,
            budgets: Vec::new(),
            is_quota_missing: members.is_empty(),
            members,
            allowance_bytes: 0,
            measured_at: Instant::now(),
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
        let storage = space.members.last().map(|member| Budget {
            limit: member.limit.clone(),
            needed_bytes: space.needed_bytes,
            usable_bytes: member.usable_bytes,
        });
        let used = prefixes.into_iter().filter(|it| it.needed_bytes > 0);
        space.budgets = storage.into_iter().chain(used).collect();
        Ok(space)
    }

    pub(super) fn ignore_limits(&mut self) {
        self.budgets.clear();
        self.members.clear();
        self.is_quota_missing = false;
    }

    /// Fails if the plan exceeds a limit, or may do so.
    pub(super) fn check(&self) -> Result<(), UndoError> {
        let mut budgets = self.budgets.iter();
        if let Some(budget) = budgets.find(|it| it.needed_bytes > it.usable_bytes) {
            return Err(UndoError::NoSpace(Some(budget.clone())));
        }
        if self.is_quota_missing && self.needed_bytes > SMALL_PLAN_BYTES {
            return Err(UndoError::UnknownQuota(self.needed_bytes));
        }
        Ok(())
    }

    /// Fails if the rest of the plan no longer fits, because other clients have taken the space.
    /// Call this before writing `window`.
    pub(super) async fn admit(&mut self, window: &[PlannedKey]) -> Result<(), UndoError> {
        let bytes: u64 = window.iter().map(|key| self.stored_bytes(key)).sum();
        let is_outdated = self.measured_at.elapsed() > MEASUREMENT_INTERVAL;
        if bytes > self.allowance_bytes || bytes > 0 && is_outdated {
            self.measure_again().await?;
        }
        self.allowance_bytes = self.allowance_bytes.saturating_sub(bytes);
        self.needed_bytes -= bytes;
        Ok(())
    }

    /// Asks the member with the least space that still responds.
    async fn measure_again(&mut self) -> Result<(), UndoError> {
        while let Some(member) = self.members.last_mut() {
            if !member.capacity.refresh().await {
                self.members.pop();
                continue;
            }
            let used = member.capacity.used_bytes();
            let usable_bytes = member.ceiling_bytes.saturating_sub(used);
            if self.needed_bytes > usable_bytes {
                return Err(UndoError::NoSpace(Some(Budget {
                    limit: member.limit.clone(),
                    needed_bytes: self.needed_bytes,
                    usable_bytes,
                })));
            }
            self.allowance_bytes = usable_bytes / 4;
            break;
        }
        self.measured_at = Instant::now();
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

impl MemberSpace {
    fn new(capacity: Capacity) -> Self {
        let used = capacity.used_bytes();
        let (limit, free) = match (
            capacity.quota_bytes.saturating_sub(used),
            capacity.room_bytes,
        ) {
            (free, Some(room)) if room < free => (Limit::Volume, room),
            (free, _) => (Limit::StorageQuota, free),
        };
        let reserve = ((used + free) / RESERVE_DIVISOR).min(free / 2);
        let reserve = reserve.max(RESERVE_BYTES_MIN);
        Self {
            capacity,
            limit,
            usable_bytes: free.saturating_sub(reserve),
            // Other clients may use half of the reserve without stopping the undo.
            ceiling_bytes: (used + free).saturating_sub(reserve / 2),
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
            Limit::Volume => "a member's volume".to_owned(),
            Limit::PrefixQuota(prefix) => {
                format!("the quota of {}", escape_for_terminal(prefix.as_bytes()))
            }
        };
        let (needed, usable) = (size(self.needed_bytes), size(self.usable_bytes));
        write!(f, "about {needed}, and {limit} has space for {usable}")
    }
}
