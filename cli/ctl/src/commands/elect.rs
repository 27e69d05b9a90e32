//! The `elect` command: campaigns in an election and holds leadership until SIGINT or SIGTERM, or
//! observes the election's leaders.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::Args;

use super::lease_session::{ShutdownSignal, acquire, print_key, print_ownership};
use crate::failure::{Failure, print_stderr};
use crate::globals::{CallTimeout, Context, Session};

/// TTL in seconds of the candidate's lease. Leadership is lost when the lease expires.
const TTL: i64 = 60;

/// Arguments of `elect`.
#[derive(Debug, Args)]
pub(crate) struct Elect {
    /// <election-name> [proposal]
    args: Vec<OsString>,
    /// observation mode
    #[arg(short, long)]
    listen: bool,
}

impl Elect {
    /// Observes the election with `--listen`, and otherwise campaigns in it.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match (&self.args[..], self.listen) {
            ([name], true) => observe(context, name).await,
            ([name, proposal], false) => campaign(context, name, proposal).await,
            ([_], false) => Err(Failure::arguments("no proposal argument but -l not set")),
            ([_, _], true) => Err(Failure::arguments("proposal given but -l is set")),
            _ => Err(Failure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            )),
        }
    }
}

async fn campaign(context: &Context, name: &OsStr, proposal: &OsStr) -> Result<(), Failure> {
    let mut shutdown = ShutdownSignal::new()?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let expired = || Failure::general("elect: session expired");
    let proposal = proposal.as_bytes();
    let acquire = acquire(session.client.inner(), name, proposal, TTL, &mut shutdown);
    let leadership = acquire.await?.ok_or_else(expired)?;
    print_ownership(&session.printer, &leadership)?;
    tokio::select! {
        () = shutdown.recv() => Ok(leadership.release().await?),
        reason = leadership.lost() => {
            print_stderr(format_args!("lost the leadership of {name:?}: {reason}"));
            Err(expired())
        }
    }
}

async fn observe(context: &Context, name: &OsStr) -> Result<(), Failure> {
    let mut shutdown = ShutdownSignal::new()?;
    let session = context.open(CallTimeout::Unlimited).await?;
    tokio::select! {
        () = shutdown.recv() => Ok(()),
        result = observe_forever(&session, name) => result,
    }
}

/// Prints each new leader of the election, and each value that a leader proclaims.
async fn observe_forever(session: &Session, name: &OsStr) -> Result<(), Failure> {
    let mut leaders = session.client.inner().observe(name.as_bytes()).await?;
    while let Some(leader) = leaders.message().await? {
        print_key(&session.printer, leader.header(), leader.kv(), 0)?;
    }
    Ok(())
}
