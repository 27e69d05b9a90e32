//! Mass lease expiry workload: many Kubernetes Event objects expire together while nodes send
//! heartbeats.

use std::ops::Range;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;

use super::report::{Metric, Target};
use super::requests;
use super::watcher::Watcher;
use super::writer::{Writer, max_latency_ms};
use super::{Benchmark, EVENTS, OBJECTS, Scale};
use crate::benchmarks::threads::under_load;
use crate::http2::{Pace, decode};
use crate::server::Server;

const NODES: u64 = 5_000;
const HEARTBEATS_PER_SECOND: u32 = 500;
/// The number of Kubernetes Event objects created per round. Each is attached to its own etcd
/// lease.
const EVENT_COUNT: usize = 10_000;
/// The lease TTL. It is long enough that no lease expires before all Event objects are created,
/// even in a multi-member cluster on a busy machine.
const TTL_SECONDS: i64 = 10;
/// The timeout for all leases to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);
const IN_FLIGHT: usize = 64;

pub(super) struct Leases {
    nodes: Writer,
    /// The number of Event objects created so far, which keeps keys unique across rounds.
    events_created: u64,
}

impl Benchmark for Leases {
    const NAME: &'static str = "leases";
    const METRICS: &'static [Metric] = &[
        Metric::new(
            "max write latency while 10,000 leases expire",
            "ms",
            Target::AtMost(20.0),
        ),
        Metric::new("time from the first expiry to the last", "s", Target::None),
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        Ok(Self {
            nodes: Writer::nodes(server, NODES)?,
            events_created: 0,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let first = self.events_created;
        self.events_created += EVENT_COUNT as u64;
        let revision = server.revision()?;
        create_events(server, first)?;
        let expire = || wait_for_expiry(server, revision);
        let (expiry, writes) = under_load(expire, |is_running| {
            let pace = Pace::PerSecond(HEARTBEATS_PER_SECOND);
            self.nodes.write(NODES as usize, pace, |_| is_running())
        })?;
        let seconds = (expiry.end - expiry.start).as_secs_f64();
        Ok(vec![max_latency_ms(&writes, &expiry), seconds])
    }
}

/// Grants [`EVENT_COUNT`] leases, then creates one Kubernetes Event object per lease. The objects
/// are numbered from `first`.
fn create_events(server: &Server, first: u64) -> Result<(), String> {
    let mut connection = server.connect()?;
    let grant = pb::LeaseGrantRequest {
        ttl: TTL_SECONDS,
        ..Default::default()
    };
    let granted = connection.call_each(requests::LEASE_GRANT, EVENT_COUNT, IN_FLIGHT, |_| grant)?;
    let granted = granted.into_iter().map(decode::<pb::LeaseGrantResponse>);
    let granted = granted.collect::<Result<Vec<_>, _>>()?;
    let create = |number: usize| {
        let (key, value) = OBJECTS.event(first + number as u64);
        requests::create(&key.into(), value, granted[number].id)
    };
    for response in connection.call_each(requests::TXN, EVENT_COUNT, IN_FLIGHT, create)? {
        if !decode::<pb::TxnResponse>(response)?.succeeded {
            return Err("a Kubernetes Event object already exists".into());
        }
    }
    Ok(())
}

/// Waits until lease expiry has deleted all Kubernetes Event objects created after `revision`.
/// Returns the interval from the first deletion to the last.
fn wait_for_expiry(server: &Server, revision: i64) -> Result<Range<Instant>, String> {
    let mut watcher = Watcher::new(server, &[EVENTS.to_owned()], revision)?;
    let started = Instant::now();
    let (mut first, mut deleted) = (None, 0);
    loop {
        for (_, response, at) in watcher.poll(Some(Instant::now() + Duration::from_millis(50)))? {
            let deletes = response.events.iter();
            let deletes = deletes.filter(|event| event.r#type() == EventType::Delete);
            deleted += deletes.count();
            if deleted > 0 {
                let first = *first.get_or_insert(at);
                if deleted >= EVENT_COUNT {
                    return Ok(first..at);
                }
            }
        }
        if started.elapsed() > EXPIRY_TIMEOUT {
            let left = EVENT_COUNT - deleted;
            return Err(format!("{left} leases have not expired after a minute"));
        }
    }
}
