//! Sends a scenario's `[[traffic]]`, and measures it as the simulator does.

mod client;
mod go_process;

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::case::deployment::{Leases, Requests, TrafficWork};
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim_clients::go::DialOptions;
use quorate_sim_clients::history::{Outcome, Request};
use quorate_sim_clients::recorder::HistoryRecorder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::client::TrafficClient;
use self::go_process::GoProcess;
use super::journal::Journal;
use super::run::RunConfig;
use crate::network::Network;

/// The ID of the first client in the history.
const FIRST_CLIENT: u64 = 1000;

/// The open-loop clients of a run.
pub(super) struct OpenLoop {
    senders: JoinSet<()>,
    /// These never finish by themselves.
    renewers: JoinSet<()>,
    go_process: Option<Rc<GoProcess>>,
}

/// One client of a `[[traffic]]` table.
struct Sender {
    client: TrafficClient,
    id: u64,
    /// The index of the table.
    group: usize,
    recorder: Arc<HistoryRecorder>,
    journal: Rc<Journal>,
    /// The number of requests that all clients have sent.
    requests: Rc<Cell<u64>>,
}

impl OpenLoop {
    /// Connects the clients to `urls`, one for each member, and then starts them.
    pub(super) async fn start(
        config: &RunConfig,
        network: &Network,
        urls: &[String],
        recorder: &Arc<HistoryRecorder>,
        journal: &Rc<Journal>,
    ) -> Result<Self, String> {
        let options = &config.scenario.options;
        let spawn = |binary: &Path| GoProcess::spawn(binary, &config.directory);
        let go_process = config.go_client.as_deref().map(spawn).transpose()?;
        let (mut clients, requests) = (Vec::new(), Rc::default());
        for (group, traffic) in options.deployment.traffic.iter().enumerate() {
            let numbers = options.deployment.endpoints(traffic, options.members);
            let urls = Vec::from_iter(numbers.iter().map(|it| urls[*it as usize - 1].clone()));
            let dial = DialOptions {
                source: Some(network.add_client_address(traffic.region)?),
                keepalive: traffic.keepalive,
            };
            for position in 0..traffic.work.clients() {
                let id = FIRST_CLIENT + clients.len() as u64;
                let sender = Sender {
                    client: TrafficClient::dial(go_process.as_ref(), id, &urls, dial).await?,
                    id,
                    group,
                    recorder: Arc::clone(recorder),
                    journal: Rc::clone(journal),
                    requests: Rc::clone(&requests),
                };
                clients.push((sender, traffic.work, position));
            }
        }
        for (sender, ..) in &clients {
            sender.client.wait_until_connected().await?;
        }
        let (mut senders, mut renewers) = (JoinSet::new(), JoinSet::new());
        for (sender, work, position) in clients {
            let mut stream = Stream::new(config.seed, Purpose::Client, sender.id);
            sender.client.skip_endpoints(stream.below(1 << 16) as usize);
            match work {
                TrafficWork::Requests(it) => senders.spawn_local(Rc::new(sender).send(it, stream)),
                TrafficWork::Leases(it) => {
                    let delay = Duration::from_nanos(it.start_ns(position, &mut stream));
                    renewers.spawn_local(sender.renew(it, delay))
                }
            };
        }
        Ok(Self {
            senders,
            renewers,
            go_process,
        })
    }

    /// Ends the measurement of leases.
    pub(super) fn stop_renewals(&mut self) {
        self.renewers.abort_all();
    }

    /// Waits for the requests in flight. Call this after the recorder has stopped.
    pub(super) async fn finish(self) -> Result<(), String> {
        self.senders.join_all().await;
        self.go_process.map_or(Ok(()), |it| it.check_alive())
    }
}

impl Sender {
    async fn send(self: Rc<Self>, work: Requests, mut stream: Stream) {
        let (mut calls, mut due) = (JoinSet::new(), Instant::now());
        while self.recorder.is_running() {
            let (sender, key) = (Rc::clone(&self), Requests::key(stream.next_u64()));
            calls.spawn_local(async move { sender.call(work, key).await });
            due += Duration::from_nanos(work.interval_ns(&mut stream));
            sleep_until(due).await;
        }
        calls.join_all().await;
    }

    async fn call(&self, work: Requests, key: String) {
        let (group, number) = (self.group, self.requests.replace(self.requests.get() + 1));
        let request = match work.value(number) {
            Some(value) => Request::Put(pb::PutRequest {
                key: key.into(),
                value: value.into(),
                ..Default::default()
            }),
            None => Request::Range(pb::RangeRequest {
                key: key.into(),
                ..Default::default()
            }),
        };
        self.journal
            .measure(|it, now_ns| it.on_request(now_ns, group, number, work.value_bytes));
        let outcome = self
            .record(request, Duration::from_nanos(work.deadline_ns))
            .await;
        let has_failed = !matches!(outcome, Outcome::Answered(_));
        self.journal
            .measure(|it, now_ns| it.on_result(now_ns, group, number, has_failed));
    }

    async fn renew(self, leases: Leases, delay: Duration) {
        let (group, id) = (self.group, self.id);
        let on_renewal = || {
            self.journal
                .measure(|it, now_ns| it.on_lease_renewed(now_ns, group, id))
        };
        on_renewal();
        sleep(delay).await;
        let grant = pb::LeaseGrantRequest {
            id: id as i64,
            ttl: leases.ttl.as_secs() as i64,
        };
        let is_granted = match self.record(Request::Grant(grant), leases.ttl).await {
            Outcome::Answered(_) => true,
            // The client repeats a grant, whose first attempt may have succeeded.
            Outcome::Refused(message) => message == errors::LEASE_EXIST,
            Outcome::NotSent | Outcome::Unknown(_) => false,
        };
        if is_granted {
            on_renewal();
            self.client.keep_alive(grant.id, on_renewal).await;
        }
        self.journal
            .measure(|it, now_ns| it.on_lease_lost(now_ns, group, id));
    }

    async fn record(&self, request: Request, timeout: Duration) -> Outcome {
        let call = self.client.call(request.clone(), timeout);
        self.recorder.record(self.id, request, call).await
    }
}
