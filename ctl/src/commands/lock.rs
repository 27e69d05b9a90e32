//! The `lock` command, which holds a distributed lock until SIGINT or SIGTERM, or while a child
//! process runs.

use std::ffi::OsString;

use clap::Args;

use super::lease_session::{self, ShutdownSignal};
use super::watch::describe_exit;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, parse_int_flag};

/// Arguments of `lock`.
#[derive(Debug, Args)]
pub(crate) struct Lock {
    /// <lockname> [exec-command arg1 arg2 ...]
    args: Vec<OsString>,
    /// timeout for session
    #[arg(long, default_value = "10", value_parser = parse_int_flag)]
    ttl: i64,
}

impl Lock {
    /// Acquires the lock and holds it while the given command runs. If no command is given, holds
    /// the lock until a signal arrives. Then releases the lock.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Some((name, exec)) = self.args.split_first() else {
            let message = "lock takes a lock name argument and an optional command to execute";
            return Err(Failure::arguments(message));
        };
        let mut shutdown = ShutdownSignal::new()?;
        let session = context.open(CallTimeout::Unlimited).await?;
        let lease = lease_session::grant(&session, self.ttl).await?;
        let mut lease_lost = std::pin::pin!(lease_session::keep_alive(&session, lease));
        let lock = tokio::select! {
            lock = session.client.lock(lease_session::argument_bytes(name), lease) => lock?,
            () = shutdown.recv() => return Err(Failure::general("context canceled")),
            () = &mut lease_lost => return Err(Failure::general("session expired")),
        };
        let unlock = async || {
            session.client.unlock(lock.key.clone()).await?;
            Ok(())
        };
        if let Some((program, arguments)) = exec.split_first() {
            let revision = lock.header.map_or(0, |header| header.revision);
            let mut command = tokio::process::Command::new(program);
            command
                .args(arguments)
                .env("ETCD_LOCK_KEY", String::from_utf8_lossy(&lock.key).as_ref())
                .env("ETCD_LOCK_REV", revision.to_string());
            let mut running = std::pin::pin!(command.status());
            // If the lease expires and the lock is lost, let the child process run to completion.
            // The child can detect the loss by reading the key named in `ETCD_LOCK_KEY`.
            let exit_status = tokio::select! {
                exit_status = &mut running => exit_status,
                () = &mut lease_lost => running.await,
            };
            let unlocked = unlock().await;
            return match describe_exit(program, &exit_status) {
                Some(message) => {
                    let code = exit_status
                        .ok()
                        .map_or(1, |status| status.code().unwrap_or(255));
                    Err(Failure::from_child_exit(code, &message))
                }
                None => unlocked,
            };
        }
        lease_session::print_key(&session, lock.key.clone(), "lock lost on init").await?;
        tokio::select! {
            () = shutdown.recv() => unlock().await,
            () = lease_lost => Err(Failure::general("session expired")),
        }
    }
}
