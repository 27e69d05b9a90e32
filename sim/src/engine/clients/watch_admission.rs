//! Tests the steps with which the server admits a watch: authorization, rejection and backpressure.
//!
//! The test uses a short-lived stream on a hub that serves other watchers. Closing the stream must
//! leave their watches, and the hub's gauges, as they were.

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::state::auth::{Identity, permit_watch};
use quorate_core::store::watch::QUEUED_RESPONSES_MAX;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;

use super::workload::Workload;
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{auth, show};
use crate::engine::world::Context;
use crate::engine::world::machine::Process;

/// The probability of a test when a watcher reads its stream, in parts per million.
const TEST_PPM: u32 = 5_000;

/// Sometimes requests the keys of watcher `number` again, as a random client's user.
pub(crate) fn maybe_test(
    cx: &mut Context,
    workload: &Workload,
    member: MemberId,
    number: usize,
) -> Checked {
    let machine = &mut cx.machines[&member];
    if !machine.choices.chance(TEST_PPM) || cx.checks.exempts_altered(member) {
        return Ok(());
    }
    let client = machine.choices.between(0, workload.clients.len() as u64);
    let now = machine.clock.read(cx.now_ns);
    let watch = &workload.watchers[number].watches[0];
    let create = pb::WatchCreateRequest {
        key: watch.key.clone(),
        range_end: watch.range_end.clone(),
        ..pb::WatchCreateRequest::default()
    };
    let identity = workload.identity(machine.process(), client as usize);
    check_watch_permission(cx, member, &identity, &create)?;
    let problem = fill_stream(cx.machines.process_mut(member), now, create).err();
    cx.checks
        .expect(Symptom::WrongWatchAdmission, problem.is_none(), || {
            let (member, problem) = (show::member(member), problem.unwrap_or_default());
            format!("watch admission failed on {member}: {problem}")
        })?;
    cx.wake(member);
    Ok(())
}

fn check_watch_permission(
    cx: &mut Context,
    member: MemberId,
    identity: &Identity,
    create: &pb::WatchCreateRequest,
) -> Checked {
    let node = &cx.machines.process(member).node;
    let (rules, facts) = (node.auth().rules(), &mut cx.checks.facts);
    let model = cx.checks.ledger.model().auth_at(node.applied().0);
    let range = (&create.key[..], &create.range_end[..]);
    let expected = auth::check_read(facts, member, (&rules, model), identity, range)?;
    let found = permit_watch(&rules, identity, create);
    facts.check(Symptom::WrongWatchAccess, found == expected, || {
        format!(
            "{} made the wrong decision on a watch of {} by {:?}: {found:?}, expected \
             {expected:?}",
            show::member(member),
            show::keys(range.0, range.1),
            identity.user
        )
    })
}

/// Creates one watch on a new stream, and has further ones refused until the stream is full.
fn fill_stream(
    process: &mut Process,
    now: Time,
    create: pb::WatchCreateRequest,
) -> Result<(), &'static str> {
    let (hub, view) = (&mut process.hub, process.node.view());
    let ensure = |holds: bool, problem| holds.then_some(()).ok_or(problem);
    let (watches, _) = hub.watchers();
    let stream = hub.open(now);
    let request_union = Some(RequestUnion::CreateRequest(create.clone()));
    hub.handle(now, stream, pb::WatchRequest { request_union }, &view);
    ensure(
        hub.watchers().0 == watches + 1,
        "a new watch was not counted",
    )?;
    for _ in 1..QUEUED_RESPONSES_MAX {
        ensure(hub.accepts(stream), "a stream was full too early")?;
        hub.refuse(stream, &create, &RequestError::PermissionDenied, &view);
    }
    ensure(!hub.accepts(stream), "a full stream accepts requests")?;
    for position in 0..QUEUED_RESPONSES_MAX {
        let response = hub
            .next(stream, &view)
            .map(|it| it.response)
            .ok_or("a response was lost")?;
        let is_right = response.created && response.canceled == (position > 0);
        ensure(is_right, "a create request got the wrong response")?;
    }
    ensure(hub.accepts(stream), "a drained stream is still full")?;
    hub.close(stream);
    let (total, behind) = hub.watchers();
    ensure(total == watches, "a closed stream's watch is still counted")?;
    ensure(behind > 0 || hub.lag() == 0, "synced watches have a lag")?;
    ensure(
        total > behind || hub.events_pending() == 0,
        "events are pending without a synced watch",
    )
}
