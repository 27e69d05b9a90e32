//! Sends a scenario's `[[traffic]]` through the model of etcd's Go client, and measures it as the
//! simulator does.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_sim::case::deployment::{Requests, TrafficWork};
use quorate_sim::case::options::Options;
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim::scenario::availability::Availability;
use quorate_sim_clients::go::{self, Context};
use quorate_sim_clients::history::{CallResponse, Outcome, Request};
use quorate_sim_clients::recorder::HistoryRecorder;
use quorate_testkit::retry::until;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The ID of the first client in the history.
const FIRST_CLIENT: u64 = 1000;
const GRANT_TIMEOUT: Duration = Duration::from_secs(5);

/// The open-loop clients of a run.
pub(super) struct OpenLoop {
    shared: Rc<Shared>,
    senders: JoinSet<()>,
    /// These never finish by themselves.
    renewers: JoinSet<()>,
}

struct Shared {
    recorder: Arc<HistoryRecorder>,
    availability: RefCell<Availability>,
    requests: Cell<u64>,
}

impl OpenLoop {
    /// Connects the clients to `urls`, one for each member, and then starts them.
    pub(super) async fn start(
        seed: u64,
        options: &Options,
        urls: &[String],
        recorder: &Arc<HistoryRecorder>,
    ) -> Result<Self, String> {
        let mut clients = Vec::new();
        for traffic in &options.deployment.traffic {
            let numbers = options.deployment.endpoints(traffic, options.members);
            let urls = Vec::from_iter(numbers.iter().map(|it| urls[*it as usize - 1].clone()));
            let count = match traffic.work {
                TrafficWork::Requests(_) => 1,
                TrafficWork::Leases { count, .. } => count,
            };
            for _ in 0..count {
                let client = recorder.go_client(&urls, go::WINDOW_BYTES);
                clients.push((traffic.work, client, urls.len()));
            }
        }
        for (_, client, endpoints) in &clients {
            let is_connected = async || match client.connected().count() {
                count if count == *endpoints => Ok(()),
                count => Err(format!("{count} of {endpoints} endpoints are connected")),
            };
            until("connecting the clients", is_connected).await?;
        }
        let shared = Rc::new(Shared {
            recorder: Arc::clone(recorder),
            availability: RefCell::default(),
            requests: Cell::new(0),
        });
        let (mut senders, mut renewers) = (JoinSet::new(), JoinSet::new());
        for (id, (work, client, _)) in (FIRST_CLIENT..).zip(clients) {
            let (shared, mut stream) = (Rc::clone(&shared), Stream::new(seed, Purpose::Client, id));
            // grpc-go starts each rotation at a random endpoint.
            client.skip_endpoints(stream.below(1 << 16) as usize);
            match work {
                TrafficWork::Requests(it) => {
                    senders.spawn_local(shared.send(client, id, it, stream))
                }
                TrafficWork::Leases { ttl, .. } => {
                    renewers.spawn_local(shared.renew(client, id, ttl))
                }
            };
        }
        Ok(Self {
            shared,
            senders,
            renewers,
        })
    }

    /// See [`Availability::needs_overtime`].
    pub(super) fn needs_overtime(&self, end_ns: u64, fault_ns: u64) -> bool {
        self.shared
            .availability
            .borrow_mut()
            .needs_overtime(end_ns, fault_ns)
    }

    /// Ends the measurement of outages and leases.
    pub(super) fn close(&mut self, elections: u64) {
        let now_ns = self.shared.recorder.now_ns();
        self.shared
            .availability
            .borrow_mut()
            .close(now_ns, elections);
        self.renewers.abort_all();
    }

    /// Waits for the requests in flight. Call this after the recorder has stopped.
    pub(super) async fn finish(self) -> Availability {
        self.senders.join_all().await;
        self.shared.availability.take()
    }
}

impl Shared {
    async fn send(self: Rc<Self>, client: go::Client, id: u64, work: Requests, mut stream: Stream) {
        let (client, mut calls, mut due) = (Rc::new(client), JoinSet::new(), Instant::now());
        while self.recorder.is_running() {
            let (shared, client) = (Rc::clone(&self), Rc::clone(&client));
            let key = Requests::key(stream.next_u64());
            calls.spawn_local(async move { shared.call(&client, id, work, key).await });
            due += Duration::from_nanos(work.interval_ns(&mut stream));
            sleep_until(due).await;
        }
        calls.join_all().await;
    }

    async fn call(&self, client: &go::Client, id: u64, work: Requests, key: String) {
        let (recorder, number) = (&self.recorder, self.requests.get());
        self.requests.set(number + 1);
        let context = Context::with_timeout(Duration::from_nanos(work.deadline_ns));
        let availability = || self.availability.borrow_mut();
        availability().on_request(recorder.now_ns(), number, work.value_bytes);
        let outcome = match work.value(number) {
            Some(value) => {
                let put = pb::PutRequest {
                    key: key.into(),
                    value: value.into(),
                    ..Default::default()
                };
                let request = Request::Put(put.clone());
                let call = async { client.call(context, put).await.map(CallResponse::Put) };
                recorder.record(id, request, call).await
            }
            None => {
                let range = pb::RangeRequest {
                    key: key.into(),
                    ..Default::default()
                };
                let request = Request::Range(range.clone());
                let call = async { client.call(context, range).await.map(CallResponse::Range) };
                recorder.record(id, request, call).await
            }
        };
        let has_failed = !matches!(outcome, Outcome::Answered(_));
        availability().on_result(recorder.now_ns(), number, has_failed);
    }

    async fn renew(self: Rc<Self>, client: go::Client, id: u64, ttl: u64) {
        let grant = pb::LeaseGrantRequest {
            id: id as i64,
            ttl: ttl as i64,
        };
        let context = Context::with_timeout(GRANT_TIMEOUT);
        let call = async { client.call(context, grant).await.map(CallResponse::Grant) };
        let outcome = self.recorder.record(id, Request::Grant(grant), call).await;
        if matches!(outcome, Outcome::Answered(_)) {
            let availability = || self.availability.borrow_mut();
            let on_renewal = || availability().on_lease_renewed(self.recorder.now_ns(), id);
            on_renewal();
            client.keep_alive(grant.id, on_renewal).await;
            availability().on_lease_lost(self.recorder.now_ns(), id);
        }
    }
}
