//! The `lock` command, which holds a distributed lock until SIGINT or SIGTERM, or while a child
//! process runs.

use std::ffi::OsString;

use clap::Args;

use super::lease_session::{ShutdownSignal, acquire, print_ownership};
use super::process_tree;
use super::watch::describe_exit;
use crate::failure::{Failure, print_stderr};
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
    /// the lock until a signal arrives. Then releases the lock. If the lock is lost, stops the
    /// command and fails.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Some((name, exec)) = self.args.split_first() else {
            let message = "lock takes a lock name argument and an optional command to execute";
            return Err(Failure::arguments(message));
        };
        let mut shutdown = ShutdownSignal::new()?;
        let session = context.open(CallTimeout::Unlimited).await?;
        let acquire = acquire(session.client.inner(), name, b"", self.ttl, &mut shutdown);
        let lock = acquire.await?.ok_or_else(session_expired)?;
        let report_loss = |reason| print_stderr(format_args!("lost the lock {name:?}: {reason}"));
        let Some((program, arguments)) = exec.split_first() else {
            print_ownership(&session.printer, &lock)?;
            tokio::select! {
                () = shutdown.recv() => return Ok(lock.release().await?),
                reason = lock.lost() => report_loss(reason),
            }
            return Err(session_expired());
        };
        let revision = lock.acquired().header().map_or(0, |it| it.revision());
        let child = tokio::process::Command::new(program)
            .args(arguments)
            .env("ETCD_LOCK_KEY", &*String::from_utf8_lossy(lock.key()))
            .env("ETCD_LOCK_REV", revision.to_string())
            .spawn();
        let exit_status = match child {
            Ok(mut child) => tokio::select! {
                exit_status = child.wait() => exit_status,
                reason = lock.lost() => {
                    report_loss(reason);
                    process_tree::terminate(child).await;
                    return Err(session_expired());
                }
            },
            Err(error) => Err(error),
        };
        let released = lock.release().await;
        let Some(message) = describe_exit(program, &exit_status) else {
            return Ok(released?);
        };
        let code = exit_status.map_or(1, |status| status.code().unwrap_or(255));
        Err(Failure::from_child_exit(code, &message))
    }
}

fn session_expired() -> Failure {
    Failure::general("session expired")
}
