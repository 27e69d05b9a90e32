//! `compare --everyday`: the cost of an idle cluster, and of 100 requests per second.
//!
//! Nothing is batched at that rate, so thread wakeups dominate the cost. Their count is stable even
//! on a noisy machine. Requests go to each member in turn.

use std::thread;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Member, requests};

use super::Comparison;
use super::report::Row;
use crate::http2::Connection;
use crate::server::Server;
use crate::stats::quantile_ms;
use crate::usage;

const PER_SECOND: u32 = 100;
/// About the size of a Kubernetes pod.
const VALUE_BYTES: usize = 6000;
/// The time that a resumed cluster gets to reconnect and to catch up on its timers.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Sends the request with the given number.
type Call = fn(&mut Connection, u32) -> Result<(), String>;

const CASES: [(&str, Option<Call>); 3] = [
    ("idle", None),
    ("100 puts/s", Some(put)),
    ("100 linearizable gets/s", Some(get)),
];

#[derive(Clone, Copy)]
struct Cost {
    cpu_ms_per_second: f64,
    wakeups_per_second: f64,
    median_ms: f64,
}

pub(super) async fn measure(run: &mut Comparison<'_>) -> Result<(), String> {
    run.servers.iter_mut().for_each(|it| it.cluster.pause(true));
    let mut costs = CASES.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..run.options.rounds {
        for (side, server) in run.servers.iter_mut().enumerate() {
            server.cluster.pause(false);
            thread::sleep(SETTLE_TIME);
            server.cluster.wait_until_serving().await?;
            for ((_, call), costs) in CASES.iter().zip(&mut costs) {
                costs[side].push(round(server, *call, run.options.duration())?);
            }
            server.cluster.pause(true);
        }
    }
    for ((case, call), costs) in CASES.iter().zip(&costs) {
        let mut push = |name: &str, unit, figure: fn(&Cost) -> f64| {
            let rounds = costs.each_ref().map(|it| it.iter().map(figure).collect());
            let row = Row::from_rounds(format!("{case}: {name}"), unit, rounds, false);
            run.rows.push(row);
        };
        push("server CPU", "ms/s", |it| it.cpu_ms_per_second);
        if call.is_none() {
            push("wakeups", "1/s", |it| it.wakeups_per_second);
            continue;
        }
        push("wakeups", "1/op", |it| {
            it.wakeups_per_second / f64::from(PER_SECOND)
        });
        push("p50 latency", "ms", |it| it.median_ms);
    }
    Ok(())
}

fn round(server: &Server, call: Option<Call>, duration: Duration) -> Result<Cost, String> {
    let open = |member: &Member| Connection::open(&member.client_address(), true);
    let connections: Result<Vec<_>, _> = server.cluster.iter().map(open).collect();
    let (mut connections, mut latencies) = (connections?, Vec::new());
    let (started, before) = (Instant::now(), scheduled(server));
    for number in 0..duration.as_secs() as u32 * PER_SECOND {
        let Some(call) = call else { break };
        let due = Duration::from_secs(number.into()) / PER_SECOND;
        thread::sleep(due.saturating_sub(started.elapsed()));
        let (sent, member) = (Instant::now(), number as usize % connections.len());
        call(&mut connections[member], number)?;
        latencies.push(sent.elapsed());
    }
    thread::sleep(duration.saturating_sub(started.elapsed()));
    let (after, seconds) = (scheduled(server), started.elapsed().as_secs_f64());
    Ok(Cost {
        cpu_ms_per_second: (after[0] - before[0]) / 1e6 / seconds,
        wakeups_per_second: (after[1] - before[1]) / seconds,
        median_ms: quantile_ms(latencies, 0.5),
    })
}

/// Returns the CPU nanoseconds and the wakeups of all members.
fn scheduled(server: &Server) -> [f64; 2] {
    let processes = server.cluster.iter().filter_map(Member::process_id);
    let threads = processes.flat_map(usage::thread_schedules);
    threads.fold([0.0; 2], |sum, it| [sum[0] + it[0], sum[1] + it[1]])
}

fn put(connection: &mut Connection, number: u32) -> Result<(), String> {
    let request = pb::PutRequest {
        key: format!("k{number}").into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        ..Default::default()
    };
    let response = connection.unary("KV/Put", &request);
    response.map(|_: pb::PutResponse| ())
}

fn get(connection: &mut Connection, number: u32) -> Result<(), String> {
    let response = connection.unary("KV/Range", &requests::get(&format!("k{number}")));
    response.map(|_: pb::RangeResponse| ())
}
