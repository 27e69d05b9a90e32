//! Writes the configuration of a simulated run as a scenario file, for example to save a failing
//! run after it has been minimized.
//!
//! Parsing that file gives back the same options, except for fault IDs and the end times of
//! instantaneous faults. Scenario files cannot express those two details, and neither affects the
//! run.
//!
//! The file omits every setting that has its default value under its `base`.

use super::fault::{ALTERATIONS, DIRECTIONS, FOREVER, ROT_TARGETS, SHAPES, SPLIT};
use super::load::{TARGETS, extra_field, extra_keys};
use super::{FORMAT, settings, when};
use crate::case::load::{Group, WatchStart, Work};
use crate::case::options::{Case, Options};
use crate::case::plan::{Action, Direction, Extent, FOREVER_NS, Fault, Shape, Target, Trigger};
use crate::runtime::action::FaultDuration;
use crate::runtime::decisions::RandomSources;
use crate::runtime::units::Unit;

const SECOND: i64 = 1_000_000_000;
/// Maximum line width of the generated file's opening comment.
const COMMENT_WIDTH: usize = 118;

/// Returns the text of a scenario that reproduces `case`. `about` becomes the file's opening
/// comment.
pub fn write(name: &str, about: &str, case: &Case) -> String {
    let (seed, sources, options) = (case.seed, case.chance, &case.options);
    let mut text = comment(about);
    let base = if options.deployment.is_production {
        "production"
    } else {
        "plain"
    };
    text += &format!("format = {FORMAT}\nname = \"{name}\"\nbase = \"{base}\"\nseed = {seed}\n");
    if sources != RandomSources::ALL {
        let names = sources.names().map(|name| format!("\"{name}\""));
        let names: Vec<_> = names.collect();
        text += &format!("chance = [{}]\n", names.join(", "));
    }
    text += &settings::write(case.clone());
    for group in &options.load.groups {
        text += &load(group);
    }
    let ids = ids(&options.plan);
    for (number, it) in options.plan.iter().enumerate() {
        text += &fault(it, number, &ids, options);
    }
    text
}

fn comment(about: &str) -> String {
    let mut text = String::new();
    let mut line = "#".to_owned();
    for word in about.split_whitespace() {
        if line.len() + 1 + word.len() > COMMENT_WIDTH && line.len() > 1 {
            text += &format!("{line}\n");
            line = "#".to_owned();
        }
        line += &format!(" {word}");
    }
    text + &format!("{line}\n")
}

/// Returns the name of a value in a table of (name, value) pairs.
fn name<T: PartialEq>(table: &[(&'static str, T)], it: &T) -> &'static str {
    let found = table.iter().find(|(_, known)| known == it);
    found.expect("the table names every value").0
}

/// Formats the members with these numbers as a TOML array.
pub(super) fn member_list(numbers: &[u64]) -> String {
    let names = Vec::from_iter(numbers.iter().map(|it| format!("\"m{it}\"")));
    format!("[{}]", names.join(", "))
}

fn load(group: &Group) -> String {
    let kind = group.work.name();
    let mut text = format!("\n[[load]]\nkind = \"{kind}\"\n");
    let default = Group::of(Work::named(kind).expect("every kind has a name"));
    let mut add = |key: &str, number: u64, default: u64, unit: Unit| {
        if number != default {
            text += &format!("{key} = {}\n", unit.format(number as i64));
        }
    };
    let (count, bytes) = (Unit::Count(1, 100), Unit::Bytes(1, 1_000_000));
    add("clients", group.clients, default.clients, count);
    add("keys", group.keys, default.keys, count);
    let (value_bytes, default_bytes) = (group.value_bytes_max, default.value_bytes_max);
    add("value_bytes", value_bytes, default_bytes, bytes);
    let pause_ns = match group.work {
        Work::Watch(_) => SECOND as u64 / 100,
        _ => default.think_ns,
    };
    add("pause", group.think_ns, pause_ns, Unit::Duration(1));
    for &(key, unit) in extra_keys(&group.work) {
        let value = |work: &Work| extra_field(&mut work.clone(), key).get().unwrap_or(0);
        add(key, value(&group.work), value(&default.work), unit);
    }
    if group.target != default.target {
        text += &format!("target = \"{}\"\n", name(TARGETS, &group.target));
    }
    if let Work::Watch(watch) = &group.work
        && let Some(start) = watch.start
    {
        text += &format!("start = \"{}\"\n", watch_start(start));
    }
    text
}

fn watch_start(start: WatchStart) -> String {
    match start {
        WatchStart::Now => "now".to_owned(),
        WatchStart::Beginning => "beginning".to_owned(),
        WatchStart::Compacted => "compacted".to_owned(),
        WatchStart::Past { behind_max } => format!("head - {behind_max}"),
        WatchStart::Future {
            ahead_min,
            ahead_max,
        } => format!("head + {ahead_min}..{ahead_max}"),
    }
}

/// Returns a unique ID for each fault in `plan`: the name of its kind, such as `crash`, or
/// `crash-1`, `crash-2` and so on if there are several faults of that kind.
fn ids(plan: &[Fault]) -> Vec<String> {
    let id = |(number, fault): (usize, &Fault)| {
        let kind = fault.action.name();
        let count = |faults: &[Fault]| faults.iter().filter(|it| it.action.name() == kind).count();
        match count(plan) {
            1 => kind.to_owned(),
            _ => format!("{kind}-{}", count(&plan[..=number])),
        }
    };
    plan.iter().enumerate().map(id).collect()
}

fn fault(fault: &Fault, number: usize, ids: &[String], options: &Options) -> String {
    let kind_spec = fault.action.spec();
    let kind = kind_spec.name;
    let mut text = format!("\n[[fault]]\nid = \"{}\"\ndo = \"{kind}\"\n", ids[number]);
    for line in fault.action.parameter_lines() {
        text += &format!("{line}\n");
    }
    if fault.action.is_setting() {
        return text;
    }
    let node = match &fault.target {
        Target::Any => None,
        Target::Leader => Some("leader".to_owned()),
        Target::Follower => Some("follower".to_owned()),
        Target::Member(number) => Some(format!("m{number}")),
        Target::SameAs(other) => Some(format!("{}.target", ids[*other])),
        Target::NotSameAs(other) => Some(format!("not {}.target", ids[*other])),
    };
    match (&fault.extent, node) {
        _ if kind_spec.targets_all => {}
        (Extent::Target, None) => {}
        (Extent::Target, Some(node)) => text += &format!("node = \"{node}\"\n"),
        (Extent::Members(numbers), _) => text += &format!("node = {}\n", member_list(numbers)),
        (Extent::Link(ends), _) => {
            let [one, other] = ends.map(|it| &options.deployment.regions()[it].name);
            text += &format!("link = [\"{one}\", \"{other}\"]\n");
        }
        (Extent::Region, node) => {
            text += &format!("region = \"{}\"\n", node.as_deref().unwrap_or("any"));
        }
    }
    if fault.hits_clients != matches!(fault.extent, Extent::Link(_)) {
        text += &format!("clients = {}\n", fault.hits_clients);
    }
    match &fault.action {
        Action::Partition(shape, direction) | Action::Flap(shape, direction, _) => {
            let shape = match shape {
                Shape::Split(_) => &SPLIT,
                shape => shape,
            };
            if *shape != Shape::Isolate {
                text += &format!("shape = \"{}\"\n", name(SHAPES, shape));
            }
            if *direction != Direction::Both {
                text += &format!("way = \"{}\"\n", name(DIRECTIONS, direction));
            }
        }
        Action::Rot(rot_target) => {
            text += &format!("place = \"{}\"\n", name(ROT_TARGETS, rot_target))
        }
        Action::Alter(change) => text += &format!("change = \"{}\"\n", name(ALTERATIONS, change)),
        _ => {}
    }
    text += &format!("from = {}\n", format_trigger(&fault.from, ids));
    let lasts_to_the_end = !options.is_measured() && fault.until == Trigger::At(options.safety_ns);
    let key = match (kind_spec.duration, &fault.until) {
        (FaultDuration::Setting | FaultDuration::Instant | FaultDuration::Outage, _) => {
            return text;
        }
        (_, Trigger::At(FOREVER_NS)) => return text + &format!("for = \"{FOREVER}\"\n"),
        (FaultDuration::Downtime, Trigger::At(_)) => "restart_after",
        (FaultDuration::Interval, Trigger::At(_))
            if lasts_to_the_end && kind != "rolling-restart" =>
        {
            return text;
        }
        (FaultDuration::Interval, Trigger::At(_)) => "for",
        (_, Trigger::When { .. } | Trigger::Event { .. }) => "until",
    };
    text + &format!("{key} = {}\n", format_trigger(&fault.until, ids))
}

fn format_trigger(trigger: &Trigger, ids: &[String]) -> String {
    let duration = |nanos: u64| Unit::Duration(0).format(nanos as i64);
    let condition = match trigger {
        Trigger::At(at_ns) => return duration(*at_ns),
        Trigger::When { predicate, .. } => format!("when = \"{}\"", when::write(predicate, ids)),
        Trigger::Event {
            point, occurrence, ..
        } => match occurrence {
            1 => format!("after = \"{}\"", point.name),
            _ => format!("after = \"{}\", occurrence = {occurrence}", point.name),
        },
    };
    match trigger.latest_ns() {
        FOREVER_NS => format!("{{ {condition} }}"),
        at_most_ns => format!("{{ {condition}, at_most = {} }}", duration(at_most_ns)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Scenario, files};

    /// Writes `case` as a scenario and parses it again. Returns the parsed case and the scenario
    /// text.
    fn round_trip(case: &Case) -> (Case, String) {
        let text = write("x", "A round trip.", case);
        let scenario = Scenario::parse("x.toml", &text).unwrap_or_else(|it| panic!("{it}\n{text}"));
        assert_eq!(scenario.seed, Some(case.seed));
        (scenario.sample(case.seed), text)
    }

    #[test]
    fn random_runs_round_trip_through_a_scenario() {
        for seed in 0..300 {
            let mut case = Case::sample(seed);
            if seed % 2 == 1 {
                case.chance = case.chance.without("disks").without("checks");
            }
            crate::search::shrink::normalize(&mut case.options);
            let (mut read, text) = round_trip(&case);
            for (fault, original) in read.options.plan.iter_mut().zip(&case.options.plan) {
                fault.id.clone_from(&original.id);
            }
            let (read, case) = (format!("{read:#?}"), format!("{case:#?}"));
            assert_eq!(read, case, "seed {seed}\n{text}");
        }
    }

    #[test]
    fn every_scenario_round_trips() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios");
        for scenario in files::find(directory).unwrap() {
            for seed in 0..4 {
                let mut case = scenario.sample(seed);
                crate::search::shrink::normalize(&mut case.options);
                let (read, text) = round_trip(&case);
                assert_eq!(read.options.plan.len(), case.options.plan.len(), "{text}");
                assert_eq!(write("x", "A round trip.", &read), text);
            }
        }
    }
}
