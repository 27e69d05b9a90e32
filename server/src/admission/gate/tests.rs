//! Tests which requests a gate admits, and which holders it ends.

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

use super::*;
use crate::admission::{Link, holder, shared};

const SECOND: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(1_000_000);

#[test]
fn a_canceled_request_gives_up_its_place_and_its_permit() {
    let gate = Gate::new(Rules {
        queue_size: 2,
        ..Rules::new(1)
    });
    let held = gate.acquire(1).now_or_never().unwrap();
    let [mut queued, mut admitted, mut last] = [(); 3].map(|()| Box::pin(gate.acquire(1)));
    assert!(queued.as_mut().now_or_never().is_none());
    assert!(admitted.as_mut().now_or_never().is_none());
    let rejection = gate.acquire(1).now_or_never().unwrap().unwrap_err();
    assert_eq!(rejection, RequestError::RequestTooManyRequests);
    drop(queued);
    assert!(last.as_mut().now_or_never().is_none());
    drop(held);
    assert!(last.as_mut().now_or_never().is_none());
    drop(admitted);
    assert!(last.now_or_never().unwrap().is_ok());
}

/// Starts a call that takes one unit, and whose peer reads once per `pace`.
async fn hold(gate: &Gate, connection: u64, pace: Duration, is_read: bool) -> JoinHandle<()> {
    let (gate, source) = (
        gate.clone(),
        Source {
            client: 0,
            connection,
        },
    );
    let call = holder::run(async move {
        let _permit = gate.acquire_for(source, 1, 0).await;
        is_read.then(|| Holder::current().set_repeatable());
        let wait = Holder::current().wait_for_peer();
        loop {
            sleep(pace).await;
            wait.on_progress();
        }
    });
    let call = tokio::spawn(call.map(|_: Result<(), _>| ()));
    sleep(SWEEP_INTERVAL).await;
    call
}

async fn ended<const N: usize>(calls: &[JoinHandle<()>; N]) -> [bool; N] {
    sleep(SWEEP_INTERVAL).await;
    calls.each_ref().map(JoinHandle::is_finished)
}

#[tokio::test(start_paused = true)]
async fn the_longest_stalled_read_loses_its_permit_and_only_to_a_waiting_request() {
    let gate = Gate::new(Rules::new(4).reclaimed_after("units", 2));
    let calls = [
        hold(&gate, 1, SECOND, true).await,
        hold(&gate, 2, NEVER, false).await,
        hold(&gate, 3, NEVER, true).await,
        hold(&gate, 4, NEVER, true).await,
    ];
    sleep(100 * SECOND).await;
    let (mut expected, mut permits) = ([false; 4], Vec::new());
    for victim in [2, 3, 1] {
        assert_eq!(ended(&calls).await, expected);
        let start = Instant::now();
        permits.push(gate.acquire(1).await);
        assert_eq!(start.elapsed().as_secs(), 0);
        expected[victim] = true;
    }
    assert_eq!((ended(&calls).await, gate.used()), (expected, 4));
    let next = tokio::time::timeout(100 * SECOND, gate.acquire(1)).await;
    assert!(next.is_err(), "no remaining holder is stalled");
}

#[tokio::test(start_paused = true)]
async fn a_paused_client_does_not_displace_itself() {
    let gate = Gate::new(Rules::new(1).reclaimed_after("units", 2));
    let calls = [
        hold(&gate, 1, NEVER, true).await,
        hold(&gate, 1, NEVER, true).await,
    ];
    sleep(100 * SECOND).await;
    assert_eq!(ended(&calls).await, [false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_new_request_overtakes_a_queue_of_paused_clients() {
    let gate = Gate::new(Rules::new(1).reclaimed_after("units", 2));
    let mut paused = Vec::new();
    for connection in 1..50 {
        paused.push(hold(&gate, connection, NEVER, true).await);
    }
    sleep(10 * SECOND).await;
    assert!(
        tokio::time::timeout(3 * SECOND, gate.acquire(1))
            .await
            .is_ok()
    );
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_reads_loses_no_call() {
    let gate = Gate::new(Rules::new(2).reclaimed_after("units", 2));
    let calls = [
        hold(&gate, 1, SECOND, true).await,
        hold(&gate, 1, NEVER, true).await,
    ];
    let _waiting = hold(&gate, 2, SECOND, true).await;
    sleep(1000 * SECOND).await;
    assert_eq!(ended(&calls).await, [false, false]);
}

struct SlowLink;

impl Link for SlowLink {
    fn refused_for(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_is_not_stalled_while_the_kernel_delivers_its_data() {
    let gate = Gate::new(Rules::new(1).reclaimed_after("units", 2));
    let calls = [hold(&gate, 1, NEVER, true).await];
    let link: Arc<dyn Link> = Arc::new(SlowLink);
    let holder = gate.lock().holdings[&1].holder.clone();
    holder.probe().link.set(Arc::downgrade(&link)).unwrap();
    let _waiting = hold(&gate, 2, SECOND, true).await;
    sleep(100 * SECOND).await;
    assert_eq!(ended(&calls).await, [false]);
    drop(link);
    sleep(3 * SECOND).await;
    assert_eq!(ended(&calls).await, [true]);
}

const BUFFER: BufferId = [7; 32];

fn source(connection: u64) -> Source {
    Source {
        client: 0,
        connection,
    }
}

#[test]
fn a_shared_buffer_is_charged_once_until_its_last_call_ends() {
    let gate = Gate::new(shared("units", 100));
    let first = gate.charge(source(1), 10);
    let buffer = first.share(BUFFER).unwrap();
    let [second, third, last] = [2, 3, 4].map(|it| gate.join(source(it), BUFFER).unwrap());
    assert!(Arc::ptr_eq(&buffer, &last.1));
    for permit in [third.0, first, second.0, last.0] {
        assert_eq!(gate.used(), 10);
        drop(permit);
    }
    assert_eq!(gate.used(), 0);
    assert!(gate.join(source(1), BUFFER).is_none());
}

#[test]
fn sharing_evades_neither_the_capacity_nor_a_connections_maximum() {
    let gate = Gate::new(shared("units", 100));
    let first = gate.charge(source(1), 50);
    assert!(first.share(BUFFER).is_some());
    let second = gate.charge(source(2), 50);
    assert!(second.share([8; 32]).is_none());
    assert!(gate.join(source(2), BUFFER).is_none());
    assert!(gate.join(source(3), BUFFER).is_some());
}

#[tokio::test(start_paused = true)]
async fn the_calls_that_share_a_buffer_are_ended_only_if_all_are_stalled() {
    let gate = Gate::new(Rules::new(2).reclaimed_after("units", 2));
    let reading = gate.charge(source(1), 1);
    reading.share(BUFFER).unwrap();
    let stall = |connection| {
        let gate = gate.clone();
        let call = holder::run(async move {
            let _permit = gate.join(source(connection), BUFFER).unwrap();
            let _wait = Holder::current().wait_for_peer();
            sleep(NEVER).await;
        });
        tokio::spawn(call.map(drop))
    };
    let calls = [2, 3].map(stall);
    let _rest = gate.charge(source(4), 1);
    let _waiting = hold(&gate, 5, SECOND, true).await;
    sleep(100 * SECOND).await;
    assert_eq!(ended(&calls).await, [false, false]);
    drop(reading);
    sleep(SECOND).await;
    assert_eq!(ended(&calls).await, [true, true]);
}
