//! Tests `quorate-client` against real servers. Each test runs against Quorate, and with
//! `--ignored` against the etcd binary that `ETCD` names.

mod connections;
mod errors;
mod recipes;
mod rpcs;

use std::path::PathBuf;

use quorate_client::{Client, ConnectOptions};
use quorate_testkit::{Cluster, TIMEOUT};
use tempfile::TempDir;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The server binary under test.
struct Server {
    binary: PathBuf,
    directory: TempDir,
}

impl Server {
    async fn run(binary: PathBuf, test: impl AsyncFn(&Self) -> Result) -> Result {
        let directory = tempfile::tempdir()?;
        tokio::time::timeout(3 * TIMEOUT, test(&Self { binary, directory })).await?
    }

    fn cluster(&self, size: usize) -> Cluster {
        Cluster::new(&self.binary, self.directory.path(), size)
    }

    async fn start(&self, size: usize) -> Result<(Cluster, Client)> {
        let cluster = self.cluster(size).started();
        let client = Client::connect(cluster.client_urls(), Some(options())).await?;
        Ok((cluster, client))
    }
}

fn options() -> ConnectOptions {
    ConnectOptions::new().with_timeout(TIMEOUT)
}

macro_rules! against_both {
    ($($module:ident::$test:ident,)*) => {$(
        mod $test {
            use super::*;

            #[tokio::test]
            async fn quorate() -> Result {
                Server::run(quorate_testkit::quorate(), $module::$test).await
            }

            #[tokio::test]
            #[ignore = "needs an etcd binary in ETCD"]
            async fn etcd() -> Result {
                Server::run(std::env::var("ETCD")?.into(), $module::$test).await
            }
        }
    )*};
}

against_both! {
    rpcs::keys_and_transactions,
    rpcs::watches_share_a_stream,
    rpcs::leases_locks_and_elections,
    rpcs::maintenance_and_membership,
    rpcs::users_and_roles,
    errors::missing_lease_is_recognized,
    errors::rejections_are_as_documented,
    recipes::list_and_watch_survives_compaction,
    recipes::watchers_notice_a_lower_revision,
    recipes::replaced_leader_is_fenced,
    recipes::canceled_waiter_leaves_the_queue,
    connections::watch_and_lock_survive_a_frozen_leader,
    connections::client_logs_in_again_after_a_restart,
    connections::tls_verifies_both_sides,
}
