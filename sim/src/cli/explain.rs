//! The `explain` subcommand: prints the configuration that a seed generates (cluster settings,
//! workload and fault schedule). Failure reports include the same text.

use std::process::ExitCode;
use std::time::Duration;

use quorate_sim::case::deployment::{Deployment, TrafficWork};
use quorate_sim::case::load::{self, Group, WatchStart, Work};
use quorate_sim::case::options::{Case, Options};
use quorate_sim::case::plan::{Extent, FOREVER_NS, Fault, Target, Trigger};
use quorate_sim::search::cause::{fault_label, seconds};

use super::arguments::SourceArguments;
use super::case_source::CaseSource;
use super::output::count;
use super::{CommandResult, emit};

#[derive(Debug, clap::Args)]
pub(super) struct Explain {
    #[command(flatten)]
    source: SourceArguments,
    /// The seed whose configuration is printed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

impl Explain {
    pub(super) fn run(&self) -> CommandResult {
        let source = self.source.resolve()?;
        source.warn(self.seed..=self.seed, true);
        emit(explain(&source, self.seed));
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the cluster settings, workload and fault schedule of `seed` as text.
pub(crate) fn explain(source: &CaseSource, seed: u64) -> String {
    let Case {
        options, policies, ..
    } = &source.case(seed);
    let mut text = format!("Configuration of {}:\n", source.describe(seed));
    for (name, line) in settings(options) {
        text += &format!("  {name:<9} {line}\n");
    }
    for (action, after) in [
        ("promote learners", policies.promote_learners_after),
        ("replace dead voters", policies.replace_members_after),
        ("leave a slow disk", policies.leave_slow_disk_after),
    ] {
        if !after.is_zero() {
            text += &format!("  policy    {action} after {after:?}\n");
        }
    }
    text += &describe_deployment(&options.deployment);
    for group in &options.load.groups {
        text += &format!("  workload  {}\n", describe_group(group));
    }
    let mut by_time: Vec<_> = options.plan.iter().enumerate().collect();
    by_time.sort_by_key(|(_, fault)| fault.from.latest_ns());
    for (index, fault) in by_time {
        let line = fault_line(fault, options);
        text += &format!("  fault {index:>3} {line}\n");
    }
    for id in source
        .scenario()
        .iter()
        .flat_map(|it| it.absent_faults(seed))
    {
        text += &format!("  omitted   {id}: not selected for this seed\n");
    }
    text
}

fn settings(options: &Options) -> [(&'static str, String); 6] {
    let ns = Duration::from_nanos;
    let suffix_if = |condition: bool, text: &str| match condition {
        true => format!(", {text}"),
        false => String::new(),
    };
    let (storage, disk, network) = (&options.storage, &options.disk, &options.network);
    let limit = |number: u64, unit: &str, none: bool| match none {
        true => "unlimited".to_owned(),
        false => format!("{number} {unit}"),
    };
    let cluster = format!(
        "{}, heartbeat {:?}, election timeout {} heartbeats{}, request timeout {:?}",
        count(options.members, "member"),
        options.tick,
        options.election_ticks,
        suffix_if(options.pre_vote, "pre-vote on"),
        options.request_timeout,
    );
    let time = format!(
        "workload and faults for {:?}, restart delay about {:?}{}{}",
        ns(options.safety_ns),
        ns(options.restart_ns),
        suffix_if(options.core_first, "only a quorum heals at first"),
        suffix_if(options.final_power_loss, "final power loss on all members"),
    );
    let storage = format!(
        "checkpoint after {} B, Raft log cache {} B, max append {} B, WAL segments {} B{}, input batching {:?}",
        storage.checkpoint_bytes_min,
        storage.log_bytes_in_memory_max,
        storage.append_bytes_max,
        storage.segment_bytes,
        suffix_if(storage.prepares_segments, "preallocated"),
        ns(storage.turn_ns),
    );
    let disk = format!(
        "write latency {:?}, fsync latency {:?}, {} stalls, {} torn writes",
        ns(disk.write_ns),
        ns(disk.sync_ns),
        percent(disk.stall_ppm),
        percent(disk.torn_ppm),
    );
    let queue_max = network.queue_max;
    let held = "partitions delay messages instead of dropping them";
    let links = format!(
        "latency {:?}, {} lost, {} duplicated, {} reordered, bandwidth {}, queue {}{}",
        ns(network.delay_ns),
        percent(network.loss_ppm),
        percent(network.repeat_ppm),
        percent(network.overtake_ppm),
        limit(network.bandwidth, "B/s", network.bandwidth == 0),
        limit(queue_max.into(), "messages", queue_max == u32::MAX),
        suffix_if(network.hold, held),
    );
    let deviation = options.clocks.rate_ppm as f64 / 10_000.0;
    let resets = "every process starts at the same wall clock time";
    let resets = suffix_if(options.clocks.forget, resets);
    [
        ("cluster", cluster),
        ("time", time),
        ("storage", storage),
        ("disk", disk),
        ("network", links),
        ("clocks", format!("drift up to {deviation}%{resets}")),
    ]
}

fn describe_deployment(deployment: &Deployment) -> String {
    let topology = deployment.topology.as_ref();
    let regions = topology.map_or(&[][..], |it| &it.regions);
    let name = |index: usize| regions.get(index).map_or("one region", |it| &it.name);
    let mut text = String::new();
    for (index, links) in topology.iter().flat_map(|it| &it.links).enumerate() {
        let members = regions
            .get(index)
            .map(|it| count(it.members, "member") + ", ");
        let round_trips = links.iter().enumerate().map(|(other, it)| {
            let [rtt, jitter] = [it.rtt_ns, it.jitter_ns].map(Duration::from_nanos);
            match other == index {
                true => format!("{rtt:?} ± {jitter:?} within"),
                false => format!("{rtt:?} ± {jitter:?} to {}", name(other)),
            }
        });
        let (members, round_trips) = (members.unwrap_or_default(), Vec::from_iter(round_trips));
        let (name, round_trips) = (name(index), round_trips.join(", "));
        text += &format!("  region    {name}: {members}round trip {round_trips}\n");
    }
    for traffic in &deployment.traffic {
        let work = match traffic.work {
            TrafficWork::Requests(it) => {
                let kind = it.value_bytes.map_or("get", |_| "put");
                let deadline = Duration::from_nanos(it.deadline_ns);
                format!("{} per second, deadline {deadline:?}", count(it.rate, kind))
            }
            TrafficWork::Leases(it) => {
                format!("{} kept alive, TTL {:?}", count(it.count, "lease"), it.ttl)
            }
        };
        let keepalive = traffic.keepalive.map_or_else(String::new, |it| {
            format!(
                ", keepalive after {:?} with a timeout of {:?}",
                it.time, it.timeout
            )
        });
        let route = deployment.describe(traffic);
        text += &format!("  traffic   {route}: {work}{keepalive}\n");
    }
    if let Some(place) = deployment.first_leader {
        text += &format!("  leader    {} leads first\n", deployment.name_of(place));
    }
    text
}

/// Formats parts per million as a percentage.
fn percent(rate: u32) -> String {
    format!("{}%", f64::from(rate) / 10_000.0)
}

fn describe_group(group: &Group) -> String {
    let think_time = Duration::from_nanos(group.think_ns);
    let target = match group.target {
        load::Target::Any => "on random members",
        load::Target::Each => "spread over the members",
        load::Target::Leader => "on the leader",
        load::Target::Follower => "on followers",
    };
    format!(
        "{:<18} {} {target}, {}, values up to {} B, think time {think_time:?}{}",
        group.work.name(),
        count(group.clients, "client"),
        count(group.keys, "key"),
        group.value_bytes_max,
        work_details(&group.work),
    )
}

fn work_details(work: &Work) -> String {
    match work {
        Work::Mixed {
            compaction_ppm,
            lease_ppm,
            lease_ttl_max,
        } => format!(
            "; {} compactions, {} lease operations, TTL up to {lease_ttl_max} s",
            percent(*compaction_ppm),
            percent(*lease_ppm)
        ),
        Work::Lease(it) | Work::Lock(it) | Work::Election(it) => format!(
            "; TTL up to {} s, held for about {:?}, {} left to expire",
            it.ttl_max,
            Duration::from_nanos(it.hold_ns),
            percent(it.silent_ppm)
        ),
        Work::Watch(it) => {
            let start = match it.start {
                None => "a random revision".to_owned(),
                Some(WatchStart::Now) => "the current revision".to_owned(),
                Some(WatchStart::Beginning) => "the first revision".to_owned(),
                Some(WatchStart::Compacted) => "a compacted revision".to_owned(),
                Some(WatchStart::Past { behind_max }) => {
                    format!("up to {behind_max} revisions back")
                }
                Some(WatchStart::Future {
                    ahead_min,
                    ahead_max,
                }) => format!("{ahead_min} to {ahead_max} revisions ahead"),
            };
            format!(
                "; from {start}, up to {} per stream, {} progress requests or reconnects",
                it.watches_max,
                percent(it.restless_ppm)
            )
        }
        Work::Compaction { behind_max } => format!("; keeps up to {behind_max} revisions"),
        _ => String::new(),
    }
}

fn fault_line(fault: &Fault, options: &Options) -> String {
    let plan = &options.plan;
    let target = match fault.target {
        Target::SameAs(other) => format!("same as {}", plan[other].id),
        Target::NotSameAs(other) => format!("not that of {}", plan[other].id),
        Target::Member(number) => format!("m{number}"),
        Target::Any => "any member".to_owned(),
        Target::Leader => "the leader".to_owned(),
        Target::Follower => "a follower".to_owned(),
    };
    let from = describe_trigger(&fault.from, "at");
    let label = fault_label(fault.action.name());
    let details = fault
        .action
        .details()
        .map_or_else(String::new, |it| format!(" ({it})"));
    if fault.action.is_setting() {
        return format!("{:<22} for the whole run: {label}{details}", fault.id);
    }
    let mut line = format!("{:<22} {from}: {label}{details}", fault.id);
    if !fault.action.is_momentary() {
        line += &format!(" {}", describe_trigger(&fault.until, "for"));
    }
    let target = match fault.extent {
        Extent::Link(ends) => {
            let [one, other] = ends.map(|it| &options.deployment.regions()[it].name);
            format!("the link between {one} and {other}")
        }
        _ => format!("{target}{}", fault.extent),
    };
    let clients = if fault.hits_clients {
        ", also for clients"
    } else {
        ""
    };
    format!("{line}, target: {target}{clients}")
}

fn describe_trigger(trigger: &Trigger, preposition: &str) -> String {
    let latest = seconds(trigger.latest_ns());
    if *trigger == Trigger::At(FOREVER_NS) {
        return "forever".to_owned();
    }
    let Some(condition) = trigger.condition() else {
        return format!("{preposition} {latest}");
    };
    let preposition = if preposition == "at" { "when" } else { "until" };
    match trigger.latest_ns() < 24 * 3600 * 1_000_000_000 {
        true => format!("{preposition} {condition} (or {latest})"),
        false => format!("{preposition} {condition}"),
    }
}
