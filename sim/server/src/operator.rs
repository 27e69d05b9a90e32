//! The simulated operator, a reconciliation loop. Faults change the role that each machine should
//! have, and the operator sends membership requests until the cluster matches.

use std::time::Duration;

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::time::sleep;

use crate::machines::peer_url;
use crate::member::{Member, Role};
use crate::world::{self, World};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug)]
enum Step {
    Remove(u64),
    Add(String),
    Update(u64, String),
    Promote(u64),
    /// The cluster takes the next step by itself.
    Wait,
}

/// Runs until the task is dropped.
pub(crate) async fn run(client: Client, number: u64) {
    loop {
        sleep(POLL_INTERVAL).await;
        let (recorder, invoked) = world::with(|it| (it.witness.clone(), it.now_ns()));
        if !world::with(|world| is_done(world))
            && let Err(error) = reconcile(&client).await
        {
            recorder.record_failure(number, invoked, &error);
        }
    }
}

async fn reconcile(client: &Client) -> Result<(), ClientError> {
    let listed = client.member_list(true).await?.members;
    let step = world::with(|world| {
        configure_new_members(world, &listed);
        next_step(world, &listed)
    });
    world::note(|| format!("the operator's next step is {step:x?}"));
    match step {
        Some(Step::Remove(id)) => {
            world::with(|world| {
                let is_leader = |it: &Member| it.leads() && it.id().is_some_and(|it| it.0 == id);
                if let Some(leader) = world.members.iter().position(is_leader) {
                    world.on_event("leader.removal-requested", leader);
                }
            });
            client.member_remove(id).await.map(drop)
        }
        Some(Step::Add(url)) => client.member_add(vec![url], true).await.map(drop),
        Some(Step::Update(id, url)) => client.member_update(id, vec![url]).await.map(drop),
        Some(Step::Promote(id)) => client.member_promote(id).await.map(drop),
        Some(Step::Wait) | None => Ok(()),
    }
}

fn machine_of(world: &World, member: &pb::Member) -> usize {
    let hosts = |it: &usize| {
        [false, true]
            .iter()
            .any(|moved| member.peer_urls[0] == peer_url(*it, *moved))
    };
    (0..world.members.len())
        .find(hosts)
        .expect("every peer URL belongs to a machine")
}

fn configure_new_members(world: &mut World, listed: &[pb::Member]) {
    let named = |it: &pb::Member| format!("m{}={}", machine_of(world, it), it.peer_urls[0]);
    let initial_cluster = listed.iter().map(named).collect::<Vec<_>>().join(",");
    for new in listed.iter().filter(|it| it.is_learner) {
        let machine = machine_of(world, new);
        let member = &mut world.members[machine];
        if member.role != Role::Spare && (!member.is_installed || member.joins.is_some()) {
            member.is_installed = true;
            member.joins = Some(initial_cluster.clone());
        }
    }
}

fn next_step(world: &World, listed: &[pb::Member]) -> Option<Step> {
    let policies = world.features.policies;
    // Three voters reject a new learner while one is down, so the policy needs a spare learner.
    let can_replace = listed.len() > 3 || listed.iter().any(|it| it.is_learner);
    let is_automatic = can_replace && !policies.replace_members_after.is_zero();
    let steps = world
        .members
        .iter()
        .enumerate()
        .filter_map(|(machine, member)| {
            let url = peer_url(machine, member.has_moved);
            let Some(found) = listed.iter().find(|it| {
                it.peer_urls[0] == url || it.peer_urls[0] == peer_url(machine, !member.has_moved)
            }) else {
                // An installed member is unlisted only while it rejoins.
                let step = if member.is_installed {
                    Step::Wait
                } else {
                    Step::Add(url)
                };
                return (member.role != Role::Spare).then_some(step);
            };
            Some(match member.role {
                Role::Spare if !member.is_installed && is_automatic => Step::Wait,
                Role::Spare => Step::Remove(found.id),
                _ if found.peer_urls[0] != url => Step::Update(found.id, url),
                Role::Voter if found.is_learner => {
                    match world.features.auto_rejoin || !policies.promote_learners_after.is_zero() {
                        true => Step::Wait,
                        false => Step::Promote(found.id),
                    }
                }
                _ if member.id().is_none_or(|it| it.0 != found.id) => Step::Wait,
                _ => return None,
            })
        });
    // The cluster rejects an addition while a voter is dead or another learner is waiting.
    steps.min_by_key(|step| match step {
        Step::Remove(_) | Step::Update(..) => 0,
        Step::Promote(_) => 1,
        Step::Add(_) => 2,
        Step::Wait => 3,
    })
}

/// Returns whether every wanted member has applied the wanted membership.
pub(crate) fn is_done(world: &World) -> bool {
    let wanted = world.members.iter().filter(|it| it.role != Role::Spare);
    let mut lists = wanted.map(|it| it.status.as_ref().map(|it| &it.1.members));
    let first = lists.next().flatten();
    first.is_some_and(|listed| lists.all(|it| it == first) && next_step(world, listed).is_none())
}

/// Describes the progress of every wanted member, for a failure report.
pub(crate) fn describe_members(world: &World) -> String {
    let wanted = world
        .members
        .iter()
        .enumerate()
        .filter(|it| it.1.role != Role::Spare);
    let described = wanted.map(|(machine, member)| match member.running() {
        Some(it) => format!(
            "m{machine} has applied index {} and lists {} members",
            it.applied.0,
            it.members.len()
        ),
        None => format!("m{machine} is not running"),
    });
    described.collect::<Vec<_>>().join("; ")
}

/// Returns whether every voter still needs the vote of a member that has applied its own removal.
/// As in etcd, only an offline recovery helps if a leader exits before its removal is known.
pub(crate) fn is_stranded(world: &World) -> bool {
    let statuses = world.members.iter().filter_map(|it| it.status.as_ref());
    let gone: Vec<_> = statuses
        .filter(|(id, it)| it.removed.contains(id))
        .map(|it| it.0.0)
        .collect();
    world.machines_with(Role::Voter).iter().all(|machine| {
        world.members[*machine].running().is_some_and(|status| {
            let voters = || status.members.iter().filter(|it| !it.is_learner);
            let missing = voters().filter(|it| gone.contains(&it.id)).count();
            missing > 0 && 2 * missing >= voters().count()
        })
    })
}
