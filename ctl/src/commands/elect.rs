//! The `elect` command: campaigns in an election and holds leadership until SIGINT or SIGTERM, or
//! observes the election's leaders.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use bytes::Bytes;
use clap::Args;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::lease_session::{Ownership, ShutdownSignal, argument_bytes};
use super::queue;
use crate::failure::{Failure, print_stderr};
use crate::globals::{CallTimeout, Context, Session};
use crate::output::Output;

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
    let proposal = argument_bytes(proposal);
    let acquire = Ownership::acquire(&session.client, name, proposal, TTL, &mut shutdown);
    let mut leadership = acquire.await?.ok_or_else(expired)?;
    session.printer.print(Output::Range(&leadership.acquired))?;
    tokio::select! {
        () = shutdown.recv() => leadership.release().await,
        reason = leadership.hold() => {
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
    let mut last_printed = None;
    let mut print_leader = |header, candidates: &BTreeMap<Bytes, KeyValue>| {
        let leader = candidates.values().min_by_key(|kv| kv.create_revision);
        let Some(leader) = leader.filter(|leader| Some(*leader) != last_printed.as_ref()) else {
            return Ok(());
        };
        last_printed = Some(leader.clone());
        session.printer.print(Output::Range(&pb::RangeResponse {
            header,
            kvs: vec![leader.clone()],
            ..pb::RangeResponse::default()
        }))
    };
    let range = queue::all_keys(name);
    loop {
        let listed = session.client.range(range.clone()).await?;
        let by_key = listed.kvs.into_iter().map(|kv| (kv.key.clone(), kv));
        let mut candidates: BTreeMap<_, _> = by_key.collect();
        print_leader(listed.header, &candidates)?;
        let revision = listed.header.map_or(0, |header| header.revision);
        let mut watches = queue::watch_after(&session.client, range.clone(), revision).await;
        while let Some(response) = queue::next_change(&mut watches).await? {
            // One revision can delete several candidates, none of which leads in between.
            let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
            for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
                for event in events {
                    let kv = event.kv.clone().unwrap_or_default();
                    match event.r#type() {
                        EventType::Put => candidates.insert(kv.key.clone(), kv),
                        EventType::Delete => candidates.remove(&kv.key),
                    };
                }
                print_leader(response.header, &candidates)?;
            }
        }
    }
}
