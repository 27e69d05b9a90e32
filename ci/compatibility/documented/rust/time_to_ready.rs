//! Measures how long an embedded member takes to become ready, in a new and in an existing data
//! directory. The directories are created under `TMPDIR`.
//!
//! Run it with `cargo run --release --example time_to_ready`.

use std::error::Error;
use std::time::Instant;

use quorate_server::embed::Member;

const ROUNDS: usize = 21;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cases = [("first start", Vec::new()), ("restart", Vec::new())];
    for _ in 0..ROUNDS {
        let directory = tempfile::tempdir()?;
        for (_, times) in &mut cases {
            let started = Instant::now();
            let member = Member::builder(directory.path()).start()?;
            member.ready().await?;
            times.push(started.elapsed());
            member.shutdown().await?;
        }
    }
    for (name, mut times) in cases {
        times.sort();
        let (median, max) = (times[ROUNDS / 2], times[ROUNDS - 1]);
        println!("{name}: median {median:.1?}, maximum {max:.1?}");
    }
    Ok(())
}

#[test]
fn runs() {
    main().unwrap();
}
