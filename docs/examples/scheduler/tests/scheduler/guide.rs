//! Runs the code of `docs/guides/rust.md` and `docs/simulation/testing-your-code.md`, and the
//! scheduler on a real member.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::{Client, Compare, CompareOp, EventType, Session, Txn, TxnOp, Update};
use quorate_scheduler::{Fencing, audit, run, submit, wait_until_idle};
use quorate_server::embed::Member;

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[test]
fn every_code_block_of_the_guides_is_tested() {
    let compact = |code: &str| code.split_whitespace().collect::<String>();
    let tested = compact(include_str!("guide.rs"));
    let guides = [
        include_str!("../../../../guides/rust.md"),
        include_str!("../../../../simulation/testing-your-code.md"),
    ];
    for block in guides.iter().flat_map(|it| it.split("```rust").skip(1)) {
        let (code, _) = block.split_once("```").unwrap();
        assert!(tested.contains(&compact(code)), "not tested: {code}");
    }
}

async fn schedule_a_job(client: Client) -> quorate_client::Result<()> {
    tokio::spawn(run(client.clone(), "a".to_owned(), Fencing::On));
    submit(&client, "backup").await?;
    wait_until_idle(&client).await?;
    assert!(audit(&client).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn remote() -> Result {
    let data_dir = tempfile::tempdir()?;
    let url = format!("http://{}", quorate_testkit::free_address());
    let member = Member::builder(data_dir.path()).client_url(&url).start()?;
    member.ready().await?;
    let endpoints = [url];

    let client = Client::connect(endpoints, None).await?;
    client.put("/config/color", "blue", None).await?;
    let response = client.get("/config/color", None).await?;
    assert_eq!(response.kvs()[0].value_str()?, "blue");

    retry_a_write(&client).await?;
    follow_a_prefix(&client).await?;
    hold_a_lock(client.clone()).await?;
    schedule_a_job(client).await?;
    Ok(member.shutdown().await?)
}

async fn retry_a_write(client: &Client) -> Result {
    let create = Txn::new()
        .when([Compare::version("/orders/17", CompareOp::Equal, 0)])
        .and_then([TxnOp::put("/orders/17", "placed", None)]);
    while let Err(error) = client.txn(create.clone()).await {
        if !error.is_transient() {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    Ok(())
}

async fn follow_a_prefix(client: &Client) -> Result {
    let mut config = BTreeMap::new();
    let mut updates = client.list_and_watch("/config/");
    while config.is_empty() {
        match updates.message().await? {
            Update::Snapshot { kvs, .. } => {
                config = kvs.into_iter().map(|kv| kv.into_key_value()).collect();
            }
            Update::Events { events, .. } => {
                for event in events {
                    let (key, value) = event.kv().unwrap().clone().into_key_value();
                    match event.event_type() {
                        EventType::Put => config.insert(key, value),
                        EventType::Delete => config.remove(&key),
                    };
                }
            }
        }
    }
    Ok(())
}

async fn hold_a_lock(client: Client) -> Result {
    let session = Session::new(&client, 10).await?;
    let lock = session.lock("/locks/report").await?;
    let write = Txn::new()
        .when([lock.fence()])
        .and_then([TxnOp::put("/report", "done", None)]);
    if !client.txn(write).await?.succeeded() {
        return Err("the lock was lost".into());
    }
    lock.release().await?;
    Ok(())
}

#[tokio::test]
async fn embedded() -> Result {
    let directory = tempfile::tempdir()?;
    let data_dir = directory.path();

    let member = Member::builder(data_dir).start()?;
    member.ready().await?;
    tokio::select! {
        result = schedule_a_job(member.client()) => result?,
        result = member.stopped() => result?,
    }
    member.shutdown().await?;
    Ok(())
}

#[test]
fn simulated() {
    quorate_sim::embedded::check("scheduler", 0..10, |cluster| {
        cluster.inject_faults(Duration::from_millis(200));
        let result = cluster.run_tokio(async |sim| schedule_a_job(sim.client()).await);
        result.unwrap();
    });
}

#[rustfmt::skip]
#[expect(unused_qualifications, reason = "the page shows no imports")]
#[test]
fn acknowledged_put_is_readable() {
    quorate_sim::embedded::check("put", 0..100, |cluster| {
        cluster.inject_faults(std::time::Duration::from_secs(1));
        cluster.run_tokio(async |simulation| {
            let client = simulation.client();
            if let (Ok(_), Ok(found)) = (client.put("k", "v", None).await, client.get("k", None).await) {
                assert_eq!(found.count(), 1);
            }
        });
    });
}
