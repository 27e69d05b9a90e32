//! The scheduler on a simulated cluster, under random faults.

use std::time::Duration;

use quorate_scheduler::{Fencing, audit, run, submit, wait_until_idle};
use quorate_sim::embedded::{self, Cluster, Options};

/// Runs some schedulers and jobs, and returns the jobs that were assigned more than once.
fn schedule_jobs(cluster: &mut Cluster, fencing: Fencing) -> Vec<String> {
    let (schedulers, jobs) = (
        cluster.draw("schedulers", 2..=3),
        cluster.draw("jobs", 1..=30),
    );
    cluster.inject_faults(Duration::from_millis(200));
    cluster.run_tokio(async |simulation| {
        for number in 1..=schedulers {
            tokio::spawn(run(simulation.client(), format!("s{number}"), fencing));
        }
        let client = simulation.client();
        for job in 1..=jobs {
            submit(&client, &format!("job-{job}")).await.unwrap();
        }
        wait_until_idle(&client).await.unwrap();
        // Let any request that a fault has held up arrive.
        simulation.cluster().end_faults();
        tokio::time::sleep(Duration::from_secs(1)).await;
        audit(&client).await.unwrap()
    })
}

fn check(name: &str, seeds: u64, fencing: Fencing) {
    embedded::check(name, 0..seeds, |cluster| {
        let violations = schedule_jobs(cluster, fencing);
        assert!(violations.is_empty(), "{}", violations.join(", "));
    });
}

#[test]
fn fenced_scheduler_assigns_each_job_once() {
    check("fenced", 30, Fencing::On);
}

#[test]
#[should_panic(expected = "was assigned 2 times")]
fn unfenced_scheduler_assigns_a_job_twice() {
    check("unfenced", 1_000, Fencing::Off);
}

#[test]
fn seed_determines_the_run() {
    let run = |seed| {
        let mut cluster = Cluster::new(seed, Options::default());
        schedule_jobs(&mut cluster, Fencing::On);
        (cluster.now(), cluster.content(0))
    };
    (0..5).for_each(|seed| assert_eq!(run(seed), run(seed)));
}
