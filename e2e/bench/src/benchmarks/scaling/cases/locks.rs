//! Cases for the Lock and Election services.

use bytes::Bytes;
use quorate_proto::{v3electionpb as election, v3lockpb as lock};

use super::leases::{grant, lease_id};
use crate::benchmarks::scaling::calls::{FEW, check, receive};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::http2::{Connection, EventKind, decode};

const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";
const LEADER: &str = "/v3electionpb.Election/Leader";
const OBSERVE: &str = "/v3electionpb.Election/Observe";
const RESIGN: &str = "/v3electionpb.Election/Resign";

/// Takes and releases an uncontended lock.
pub(super) fn lock(fixture: &mut Fixture) -> Result<(), String> {
    grant(&mut fixture.connect()?, 0..1)?;
    fixture.measure(|connection| {
        (0..FEW).try_for_each(|_| {
            let held = connection.unary(LOCK, &lock_request(0))?;
            unlock(connection, held)
        })
    })
}

/// Queues `waiters` requests for one lock, and releases the lock whenever one of them gets it.
pub(super) fn pass_lock(fixture: &Fixture, waiters: usize) -> Result<(), String> {
    let mut queue = fixture.connect()?;
    grant(&mut queue, 0..waiters)?;
    let method = queue.method(LOCK, &[]);
    for index in 0..waiters {
        queue.call(&method, &lock_request(index));
    }
    fixture.measure(|connection| {
        let (mut events, mut holders, mut ended) = (Vec::new(), 0, 0);
        while ended < waiters {
            queue.exchange(None, &mut events)?;
            for event in events.drain(..) {
                match event.kind {
                    EventKind::Message(held) => {
                        holders += 1;
                        unlock(connection, decode(held)?)?;
                    }
                    EventKind::End => ended += 1,
                }
            }
        }
        check("lock holders", holders, waiters)
    })
}

fn lock_request(lease_index: usize) -> lock::LockRequest {
    lock::LockRequest {
        name: "lock".into(),
        lease: lease_id(lease_index),
    }
}

fn unlock(connection: &mut Connection, held: lock::LockResponse) -> Result<(), String> {
    let response = connection.unary(UNLOCK, &lock::UnlockRequest { key: held.key });
    response.map(|_: lock::UnlockResponse| ())
}

/// Runs uncontested elections.
pub(super) fn elect(fixture: &mut Fixture) -> Result<(), String> {
    let mut observer = fixture.connect()?;
    grant(&mut observer, 1..2)?;
    let observe = observer.method(OBSERVE, &[]);
    let mut elect = |connection: &mut Connection, name: Bytes| {
        let campaign = election::CampaignRequest {
            name: name.clone(),
            lease: lease_id(1),
            value: "first".into(),
        };
        let election::CampaignResponse { leader, .. } = connection.unary(CAMPAIGN, &campaign)?;
        let proclaim = election::ProclaimRequest {
            leader: leader.clone(),
            value: "second".into(),
        };
        connection.unary::<election::ProclaimResponse>(PROCLAIM, &proclaim)?;
        observer.call(&observe, &election::LeaderRequest { name });
        receive(&mut observer, 1, |it: election::LeaderResponse| {
            check("value", &it.kv.unwrap_or_default().value, &proclaim.value).map(|()| 1)
        })?;
        let response = connection.unary(RESIGN, &election::ResignRequest { leader });
        response.map(|_: election::ResignResponse| ())
    };
    fixture.measure(|it| (0..FEW).try_for_each(|round| elect(it, format!("e{round}").into())))
}

/// Finds the leader of an election in which every key of the dataset is a candidate.
pub(super) fn leader_of_dataset(fixture: &mut Fixture) -> Result<(), String> {
    let request = election::LeaderRequest { name: "k".into() };
    let response: election::LeaderResponse = fixture.measure(|it| it.unary(LEADER, &request))?;
    check("has a leader", response.kv.is_some(), true)
}
