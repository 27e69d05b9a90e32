//! The engine's checkers run in every embedded cluster. They must catch a broken member, and accept
//! anything that a test can do to a correct one.

use std::time::Duration;

use quorate_sim::embedded::{Client, Cluster, Options, check_seeds};
use quorate_sim::runtime::random::{Purpose, Stream};

/// Sends requests that the engine's own workloads avoid: empty keys, shared and reused lease IDs,
/// and arbitrary membership changes.
async fn send_anything(client: Client, mut random: Stream, machines: u64) {
    loop {
        let (key, lease) = (*random.pick(&["", "a", "b"]), random.below(3) as i64);
        let member = random.below(machines) as usize;
        let _ = match random.below(40) {
            0 => client.add_member(member, random.chance(800_000)).await,
            1 => client.promote_member(member).await,
            2 if random.chance(200_000) => client.remove_member(member).await,
            2..12 => {
                client
                    .grant(lease, *random.pick(&[-1, 1, 3, 60, i64::MAX]))
                    .await
            }
            12..16 => client.revoke(lease).await,
            16..24 => client.keep_alive(lease).await,
            24..32 => client.put_with_lease(key, "v", lease).await.map(drop),
            32..34 => client.delete(key).await,
            _ => client.get(key).await.map(drop),
        };
        client
            .sleep(Duration::from_millis(random.with_tail(200)))
            .await;
    }
}

#[test]
fn arbitrary_use_violates_no_property() {
    check_seeds("arbitrary use", 0..20, |seed| {
        let mut random = Stream::new(seed, Purpose::Test, 0);
        let options = Options {
            members: random.between(1, 5) as usize,
            delay: (
                Duration::ZERO,
                Duration::from_millis(*random.pick(&[1, 5, 300])),
            ),
            call_timeout: Duration::from_millis(*random.pick(&[50, 5_000])),
            ..Options::default()
        };
        let mut cluster = Cluster::new(seed, options);
        cluster.add_machine();
        let machines = cluster.add_machine() as u64 + 1;
        for number in 1..4 {
            let random = Stream::new(seed, Purpose::Test, number);
            cluster.spawn(send_anything(cluster.client(), random, machines));
        }
        cluster.inject_faults(Duration::from_secs(5));
        for _ in 0..20 {
            let member = random.below(machines) as usize;
            match random.below(14) {
                0 => cluster.crash(member),
                1 => cluster.lose_power(member),
                2 => cluster.pause(member),
                3 => cluster.partition(&[member]),
                4 => cluster.heal(),
                5 if random.chance(200_000) => cluster.retire(member),
                5..9 => cluster.resume(member),
                _ => cluster.restart(member),
            }
            cluster.run_for(Duration::from_millis(random.with_tail(1_500)));
        }
    });
}
