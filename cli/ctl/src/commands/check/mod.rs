//! The `check` commands. `health` diagnoses each member, `space` lists the largest key prefixes,
//! `migration` plans a migration from etcd to Quorate, `perf` tests write throughput and latency,
//! and `datascale` measures memory use.
//!
//! `perf` and `datascale` follow the same steps: verify that no key has the `--prefix`, write keys
//! under that prefix while taking measurements, delete those keys, optionally compact and
//! defragment, and print PASS or FAIL.

mod agreement;
mod datascale;
mod health;
mod health_report;
mod migration;
mod perf;
mod prefix_space;
mod progress;
mod writers;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_etcd_cli::go::quote::quote;
use quorate_net::client::ClientError;
use quorate_proto::etcdserverpb as pb;

use super::{HiddenArgs, endpoint};
use crate::failure::{Exit, Failure, NAME};
use crate::globals::{CallTimeout, Context, Session};
use crate::output::write;
use crate::range::{prefix_range, prefix_request};

/// Timeout for each RPC of `check perf` and `check datascale`. It exceeds the server's own request
/// timeout, so that a slow request fails with the server's error and not with a client timeout.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(crate) enum Check {
    /// Diagnose each member of the cluster and suggest a remedy for every problem found
    Health(health::Health),
    /// Show the key prefixes that hold the most space, with live data and history apart
    Space(prefix_space::PrefixSpace),
    /// Check whether a running etcd cluster can migrate to Quorate, and print the migration and
    /// rollback steps
    Migration {
        /// The size of each member's data volume, if this command does not run on their hosts
        #[arg(long, value_parser = quorate_etcd_cli::units::parse_size)]
        volume_bytes: Option<u64>,
        #[command(flatten)]
        args: HiddenArgs,
    },
    /// Check the performance of the etcd cluster
    Perf {
        #[command(flatten)]
        flags: Flags,
        /// The prefix for writing the performance check's keys
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: OsString,
    },
    /// Check the memory usage of holding data for different workloads on a given server endpoint
    Datascale {
        #[command(flatten)]
        flags: Flags,
        /// The prefix for writing the datascale check's keys
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: OsString,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// Workload size, which sets the number of clients and writes: s(small), m(medium), l(large),
    /// xl(xLarge)
    #[arg(long, default_value = "s")]
    load: String,
    /// Compact storage with last revision after test is finished
    #[arg(long)]
    auto_compact: bool,
    /// Defragment storage after test is finished
    #[arg(long)]
    auto_defrag: bool,
    #[arg(hide = true)]
    args: Vec<OsString>,
}

/// The workload size selected by `--load`.
#[derive(Clone, Copy, Debug)]
struct Workload {
    clients: usize,
    /// Target write rate of `check perf`.
    puts_per_second: u32,
    /// Number of keys that `check datascale` writes.
    keys: u64,
}

impl Check {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Health(health) => health.run(context).await,
            Self::Space(space) => space.run(context).await,
            Self::Migration { volume_bytes, .. } => migration::run(context, volume_bytes).await,
            Self::Perf { flags, prefix } => {
                let workload = Workload::named(&flags.load)?;
                perf::run(&LoadCheck::new(context, flags, prefix).await?, workload).await
            }
            Self::Datascale { flags, prefix } => {
                let workload = Workload::named(&flags.load)?;
                datascale::run(&LoadCheck::new(context, flags, prefix).await?, workload).await
            }
        }
    }
}

impl Workload {
    fn named(name: &str) -> Result<Self, Failure> {
        let (clients, puts_per_second, keys) = match name {
            "s" | "small" => (50, 150, 10_000),
            "m" | "medium" => (200, 1_000, 100_000),
            "l" | "large" => (500, 8_000, 1_000_000),
            "xl" | "xLarge" => (1_000, 15_000, 3_000_000),
            other => {
                let message = format!("unknown load option {other}");
                return Err(Failure::feature(message));
            }
        };
        Ok(Self {
            clients,
            puts_per_second,
            keys,
        })
    }
}

/// The setup and cleanup shared by `check perf` and `check datascale`.
struct LoadCheck {
    session: Session,
    prefix: Vec<u8>,
    flags: Flags,
}

impl LoadCheck {
    /// Connects to the cluster. Fails if any key already starts with `prefix`, because the cleanup
    /// after the check deletes all keys with that prefix.
    async fn new(context: &Context, flags: Flags, prefix: OsString) -> Result<Self, Failure> {
        let session = context.open(CallTimeout::Fixed(RPC_TIMEOUT)).await?;
        // Connect first, so that an unreachable endpoint is reported immediately.
        session.client.channel().await?;
        let prefix = prefix.into_vec();
        let request = pb::RangeRequest {
            limit: 1,
            ..prefix_request(&prefix)
        };
        let existing = session.client.range(request).await?;
        if !existing.kvs.is_empty() {
            let message = format!(
                "prefix {} has keys. Delete with '{NAME} del --prefix {}' first",
                quote(&prefix),
                String::from_utf8_lossy(&prefix)
            );
            return Err(Failure::new(Exit::Input, message));
        }
        Ok(Self {
            session,
            prefix,
            flags,
        })
    }

    /// Deletes all keys under the prefix and returns the revision of the deletion.
    async fn delete_keys(&self) -> Result<i64, ClientError> {
        let (key, range_end) = prefix_range(self.prefix.clone());
        let request = pb::DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: false,
        };
        let deleted = self.session.client.delete_range(request).await?;
        Ok(deleted.header.map_or(0, |header| header.revision))
    }

    /// Compacts the history up to `revision` if `--auto-compact` is set.
    async fn compact(&self, revision: i64) -> Result<(), Failure> {
        if !self.flags.auto_compact {
            return Ok(());
        }
        write(format!("Compacting with revision {revision}\n"))?;
        let request = pb::CompactionRequest {
            revision,
            physical: true,
        };
        self.session.client.compact(request).await?;
        write(format!("Compacted with revision {revision}\n"))
    }

    /// Defragments each endpoint if `--auto-defrag` is set.
    async fn defragment(&self) -> Result<(), Failure> {
        if !self.flags.auto_defrag {
            return Ok(());
        }
        for client in endpoint::clients(&self.session, false).await? {
            let name = quote(endpoint::name(&client).as_bytes());
            write(format!("Defragmenting {name}\n"))?;
            client.defragment().await?;
            write(format!("Defragmented {name}\n"))?;
        }
        Ok(())
    }
}
