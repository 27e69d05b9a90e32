//! Compares the throughput of `quorate-client` and `etcd-client`, each on one thread.
//!
//! Run it with `cargo run --release --example throughput ENDPOINT`. It writes to `/throughput/`.

use std::error::Error;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

const ROUND: Duration = Duration::from_millis(500);
const ROUNDS: usize = 11;

/// Evaluates to the requests per second of one round. The clients share their API, but no trait.
macro_rules! round {
    ($client:expr, $is_put:expr, $in_flight:expr) => {{
        let (start, mut tasks) = (Instant::now(), JoinSet::new());
        for number in 0..$in_flight {
            #[allow(unused_mut, reason = "only etcd-client needs it")]
            let (mut client, key) = ($client.kv_client(), format!("/throughput/{number}"));
            tasks.spawn(async move {
                let mut count = 0_u32;
                while start.elapsed() < ROUND {
                    let result = match $is_put {
                        true => client.put(&*key, vec![0; 256], None).await.map(drop),
                        false => client.get(&*key, None).await.map(drop),
                    };
                    result.map_err(|error| error.to_string())?;
                    count += 1;
                }
                Ok(count)
            });
        }
        let count: Result<u32, String> = tasks.join_all().await.into_iter().sum();
        f64::from(count?) / start.elapsed().as_secs_f64()
    }};
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoint = std::env::args()
        .nth(1)
        .ok_or("usage: throughput ENDPOINT")?;
    let ours = quorate_client::Client::connect([&endpoint], None).await?;
    let theirs = etcd_client::Client::connect([&endpoint], None).await?;
    for (name, is_put) in [("put", true), ("get", false)] {
        for in_flight in [1, 256] {
            let mut rounds = Vec::new();
            for _ in 0..ROUNDS {
                let rate = round!(ours, is_put, in_flight);
                rounds.push((rate / round!(theirs, is_put, in_flight), rate));
            }
            rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
            let ((ratio, rate), min, max) = (rounds[ROUNDS / 2], rounds[0].0, rounds[ROUNDS - 1].0);
            println!(
                "{name}, {in_flight} in flight: {rate:.0}/s, ratio {ratio:.2} ({min:.2}-{max:.2})"
            );
        }
    }
    Ok(())
}
