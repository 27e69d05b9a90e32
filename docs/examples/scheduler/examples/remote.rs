//! Runs two schedulers and 30 jobs against the cluster in `ETCD_ENDPOINTS`. To add faults, run it
//! under `quorate-sim chaos`.

use std::env::var;
use std::error::Error;
use std::time::Duration;

use quorate_client::{Client, ConnectOptions};
use quorate_scheduler::{Fencing, audit, run, submit, wait_until_idle};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = var("ETCD_ENDPOINTS").or(Err("set ETCD_ENDPOINTS to the client URLs"))?;
    let mut options = ConnectOptions::new().with_timeout(Duration::from_secs(2));
    if let (Ok(name), Ok(password)) = (var("ETCD_USERNAME"), var("ETCD_PASSWORD")) {
        options = options.with_user(name, password);
    }
    let client = Client::connect(Vec::from_iter(endpoints.split(',')), Some(options)).await?;
    for name in ["a", "b"] {
        tokio::spawn(run(client.clone(), name.to_owned(), Fencing::On));
    }
    for job in 0..30 {
        submit(&client, &format!("job-{job}")).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    wait_until_idle(&client).await?;
    if let Some(violation) = audit(&client).await?.pop() {
        return Err(violation.into());
    }
    println!("Every job was assigned once.");
    Ok(())
}
