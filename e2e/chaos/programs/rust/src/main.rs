//! Exercises the `etcd-client` crate. The crate neither resumes watches nor schedules keep-alives,
//! so the workload does both.

use std::cell::Cell;
use std::error::Error;
use std::time::Duration;
use std::{env, fs};

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, GetOptions, Identity, PutOptions,
    TlsOptions, Txn, TxnOp, WatchOptions,
};
use tokio::time::{sleep, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const PREFIX: &str = "/workload/data/";
const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);
const ERROR_PAUSE: Duration = Duration::from_millis(500);
const LEASE_TTL_SECONDS: i64 = 3;
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_TTL_SECONDS: i64 = 60;

#[derive(Default)]
struct Counts {
    rounds: Cell<usize>,
    events: Cell<usize>,
    leases: Cell<usize>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let endpoints =
        variable("ETCD_ENDPOINTS").ok_or("set ETCD_ENDPOINTS to comma-separated client URLs")?;
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    let duration = match env::args().skip(1).collect::<Vec<_>>().as_slice() {
        [] => Duration::from_secs(6),
        [flag, seconds] if flag == "--duration" => Duration::try_from_secs_f64(seconds.parse()?)?,
        [flag, key] if flag == "--check" => return check(&endpoints, key).await,
        _ => return Err("usage: rust-workload [--duration SECONDS | --check KEY]".into()),
    };
    let counts = Counts::default();
    let _ = timeout(duration, run(&endpoints, options(TIMEOUT)?, &counts)).await;
    println!(
        "{} rounds, {} events, {} leases",
        counts.rounds.get(),
        counts.events.get(),
        counts.leases.get()
    );
    Ok(())
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn options(timeout: Duration) -> Result<ConnectOptions> {
    let mut options = ConnectOptions::new()
        .with_timeout(timeout)
        .with_connect_timeout(timeout)
        .with_require_leader(true);
    if let (Some(user), Some(password)) = (variable("ETCD_USERNAME"), variable("ETCD_PASSWORD")) {
        options = options
            .with_user(user, password)
            .with_auto_token_refresh(true);
    }
    if let Some(ca) = variable("ETCD_CACERT") {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(fs::read(ca)?));
        if let (Some(cert), Some(key)) = (variable("ETCD_CERT"), variable("ETCD_KEY")) {
            tls = tls.identity(Identity::from_pem(fs::read(cert)?, fs::read(key)?));
        }
        options = options.with_tls(tls);
    }
    Ok(options)
}

async fn run(endpoints: &[&str], options: ConnectOptions, counts: &Counts) {
    let client = loop {
        match Client::connect(endpoints, Some(options.clone())).await {
            Ok(client) => break client,
            Err(error) => eprintln!("{error}"),
        }
        sleep(ERROR_PAUSE).await;
    };
    tokio::join!(
        repeat(async |round| write(client.clone(), round, counts).await),
        repeat(async |_| watch(client.clone(), counts).await),
        repeat(async |_| register(client.clone(), counts).await),
    );
}

async fn repeat(step: impl AsyncFn(u64) -> Result) {
    for round in 1.. {
        if let Err(error) = step(round).await {
            eprintln!("{error}");
            sleep(ERROR_PAUSE).await;
        }
        sleep(PAUSE).await;
    }
}

/// Puts a value, and appends it to a list with a compare-and-swap.
async fn write(mut client: Client, value: u64, counts: &Counts) -> Result {
    let latest = format!("{PREFIX}latest");
    client.put(latest, value.to_string(), None).await?;
    let key = &*format!("{PREFIX}list");
    let current = client.get(key, None).await?;
    let (list, revision) = match current.kvs().first() {
        Some(kv) => (kv.value_str()?, kv.mod_revision()),
        None => ("", 0),
    };
    let append = Txn::new()
        .when([Compare::mod_revision(key, CompareOp::Equal, revision)])
        .and_then([TxnOp::put(key, format!("{list} {value}"), None)]);
    client.txn(append).await?;
    counts.rounds.update(|rounds| rounds + 1);
    Ok(())
}

/// Lists the prefix and follows it until the watch fails or goes silent.
async fn watch(mut client: Client, counts: &Counts) -> Result {
    let everything = GetOptions::new().with_prefix();
    let list = client.get(PREFIX, Some(everything)).await?;
    let revision = list.header().ok_or("the list has no header")?.revision();
    let options = WatchOptions::new()
        .with_prefix()
        .with_start_revision(revision + 1);
    let mut stream = client.watch(PREFIX, Some(options)).await?;
    while let Some(response) = timeout(TIMEOUT, stream.message()).await?? {
        if response.canceled() {
            return Err(format!("the watch was canceled: {}", response.cancel_reason()).into());
        }
        let received = response.events().len();
        counts.events.update(|events| events + received);
    }
    Ok(())
}

/// Holds a key under a new lease until a keep-alive fails.
async fn register(mut client: Client, counts: &Counts) -> Result {
    let lease = client.lease_grant(LEASE_TTL_SECONDS, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    client.put("/workload/member", "up", Some(options)).await?;
    counts.leases.update(|leases| leases + 1);
    let (mut keeper, mut responses) = timeout(TIMEOUT, client.lease_keep_alive(lease)).await??;
    loop {
        sleep(Duration::from_secs(1)).await;
        keeper.keep_alive().await?;
        let response = timeout(TIMEOUT, responses.message()).await??;
        if response.is_none_or(|response| response.ttl() <= 0) {
            return Err("the lease was lost".into());
        }
    }
}

/// Runs the steps that README.md lists under "Checks".
async fn check(endpoints: &[&str], key: &str) -> Result {
    let mut client = Client::connect(endpoints, Some(options(CHECK_TIMEOUT)?)).await?;
    let put = client.put(key, "created", None).await?;
    let revision = put.header().ok_or("the put has no header")?.revision();
    let from_put = WatchOptions::new().with_start_revision(revision);
    let mut stream = client.watch(key, Some(from_put)).await?;

    let lease = client.lease_grant(CHECK_TTL_SECONDS, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    let attach = Txn::new()
        .when([Compare::value(key, CompareOp::Equal, "created")])
        .and_then([TxnOp::put(key, "leased", Some(leased))]);
    if !client.txn(attach).await?.succeeded() {
        return Err("the transaction's comparison failed".into());
    }
    let (mut keeper, mut responses) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    let ttl = responses.message().await?.map(|response| response.ttl());
    if ttl != Some(CHECK_TTL_SECONDS) {
        return Err(format!("the keep-alive returned the TTL {ttl:?}").into());
    }
    client.lease_revoke(lease).await?;

    let expected = ["Put created", "Put leased", "Delete "];
    let mut events = Vec::new();
    while events.len() < expected.len() {
        let response = stream.message().await?.ok_or("the watch was closed")?;
        for event in response.events() {
            let value = event.kv().ok_or("an event has no key")?.value_str()?;
            events.push(format!("{:?} {value}", event.event_type()));
        }
    }
    if events != expected {
        return Err(format!("the watch returned {events:?}").into());
    }
    Ok(())
}
