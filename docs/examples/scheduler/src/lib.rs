//! A job scheduler with leader election. Several instances run, and their leader assigns each
//! submitted job exactly once.
//!
//! This file is the whole application. It takes a [`Client`], and does not know whether the cluster
//! is remote, embedded or simulated.

use std::pin::pin;
use std::time::Duration;

use quorate_client::{
    Client, Compare, CompareOp, EventType, GetOptions, GetResponse, KeyValue, Loss, Result,
    Session, Txn, TxnOp, Update,
};
use tokio::time::sleep;

const ELECTION: &str = "/scheduler/leader";
const PENDING: &str = "/scheduler/pending/";
const ASSIGNED: &str = "/scheduler/assigned/";

const SESSION_TTL_SECONDS: i64 = 3;
/// Stands for the work of choosing a machine for a job.
const PLANNING_TIME: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Whether each assignment checks that its scheduler is still the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    /// The correct scheduler.
    On,
    /// A bug for the simulator to find: a replaced leader can assign a job a second time.
    Off,
}

/// Runs one scheduler instance forever.
pub async fn run(client: Client, name: String, fencing: Fencing) {
    loop {
        if let Err(error) = lead(&client, &name, fencing).await {
            tracing::warn!(%name, %error, "campaigning again");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Wins the election, and assigns jobs until the first error. Resigning settles an assignment whose
/// outcome is unknown: either the next leader sees it, or the fence rejects it.
async fn lead(client: &Client, name: &str, fencing: Fencing) -> Result<()> {
    let session = Session::new(client, SESSION_TTL_SECONDS).await?;
    let leadership = session.campaign(ELECTION, name).await?;
    let mut lost = pin!(leadership.lost());
    let mut pending = client.list_and_watch(PENDING);
    loop {
        let update = tokio::select! {
            biased;
            loss = &mut lost => return Err(loss.into()),
            update = pending.message() => update?,
        };
        for job in new_jobs(update) {
            sleep(PLANNING_TIME).await;
            let id = &job.key_str()?[PENDING.len()..];
            let record = format!("{id} assigned by {name}");
            let mut assign = Txn::new().and_then([
                TxnOp::delete(job.key(), None),
                TxnOp::put(format!("{ASSIGNED}{id}"), record, None),
            ]);
            if fencing == Fencing::On {
                assign = assign.when([leadership.fence()]);
            }
            if !client.txn(assign).await?.succeeded() {
                return Err(Loss::KeyDeleted.into());
            }
        }
    }
}

fn new_jobs(update: Update) -> Vec<KeyValue> {
    match update {
        Update::Snapshot { kvs, .. } => kvs,
        Update::Events { events, .. } => {
            let puts = events.iter().filter(|it| it.event_type() == EventType::Put);
            puts.filter_map(|it| it.kv().cloned()).collect()
        }
    }
}

/// Submits a job, and waits out any outage. Submitting the same job again has no effect.
pub async fn submit(client: &Client, job: &str) -> Result<()> {
    let is_absent = |prefix| Compare::version(format!("{prefix}{job}"), CompareOp::Equal, 0);
    let create = Txn::new()
        .when([is_absent(PENDING), is_absent(ASSIGNED)])
        .and_then([TxnOp::put(format!("{PENDING}{job}"), "", None)]);
    // The conditions make a duplicate harmless.
    retry(|| client.txn(create.clone())).await.map(drop)
}

/// Waits until no job is pending.
pub async fn wait_until_idle(client: &Client) -> Result<()> {
    while list(client, PENDING).await?.count() > 0 {
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Describes each job that was assigned more than once.
pub async fn audit(client: &Client) -> Result<Vec<String>> {
    let assigned = list(client, ASSIGNED).await?;
    let describe = |kv: &KeyValue| {
        let (job, times) = (&kv.key_str()?[ASSIGNED.len()..], kv.version());
        Ok(format!("{job} was assigned {times} times"))
    };
    let repeated = assigned.kvs().iter().filter(|kv| kv.version() > 1);
    repeated.map(describe).collect()
}

async fn list(client: &Client, prefix: &str) -> Result<GetResponse> {
    retry(|| client.get(prefix, Some(GetOptions::new().with_prefix()))).await
}

/// Repeats an idempotent call until it succeeds or is rejected for good.
async fn retry<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    loop {
        match call().await {
            Err(error) if error.is_transient() || error.is_outcome_unknown() => {}
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
}
