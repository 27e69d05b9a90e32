//! Parses and writes the `[[region]]` and `[[link]]` tables of a scenario, and its first leader.

use super::source::Parsed;
use super::table::{Table, Value};
use super::traffic;
use super::when::Names;
use crate::case::deployment::{Deployment, Latency, Place, Region, Topology};
use crate::case::plan::VOTERS_MAX;
use crate::runtime::units::Unit;

const REGIONS_MAX: usize = 16;
const RTT: Unit = Unit::Duration(10_000);
const JITTER: Unit = Unit::Duration(0);

/// The values of `region` in a fault that name no region.
pub(super) const CHOSEN_REGIONS: [&str; 2] = ["leader", "any"];

pub(super) fn read(root: &mut Table<'_>, is_production: bool) -> Parsed<Deployment> {
    let regions = read_regions(root)?;
    let has_topology = is_production || !regions.is_empty() || root.peek("link").is_some();
    let links = read_links(root, &regions)?;
    Ok(Deployment {
        is_production,
        topology: has_topology.then_some(Topology { regions, links }),
        ..Deployment::default()
    })
}

/// Reads the name of a member, or of a region that has members.
pub(super) fn read_place(value: Value<'_>, regions: &[Region], members: u64) -> Parsed<Place> {
    let expected = format!("\"m1\" to \"m{members}\", or the name of a region with members");
    let name = value.text(&expected)?;
    let region = regions
        .iter()
        .position(|it| it.name == name && it.members > 0);
    let faults = &[];
    let member = Names { members, faults }.member(name);
    let place = region.map(Place::Region).or(member.map(Place::Member));
    place.ok_or_else(|| value.unexpected(&expected))
}

fn read_regions(root: &mut Table<'_>) -> Parsed<Vec<Region>> {
    let mut regions: Vec<Region> = Vec::new();
    for mut table in root.tables("region")? {
        if regions.len() == REGIONS_MAX {
            return Err(table.error(format!("a scenario can have at most {REGIONS_MAX} regions")));
        }
        let name = read_name(table.require("name", "the region's name")?, &regions)?;
        let members = table.require("members", "the number of members, or 0 for only clients")?;
        let members = members.one_number(Unit::Count(0, VOTERS_MAX as i64))? as u64;
        table.finish()?;
        regions.push(Region { name, members });
    }
    let members: u64 = regions.iter().map(|it| it.members).sum();
    match root.peek("region") {
        Some(value) if !(1..=VOTERS_MAX).contains(&members) => Err(value.error(format!(
            "the regions have {members} members in total, expected 1 to {VOTERS_MAX}"
        ))),
        _ => Ok(regions),
    }
}

fn read_name(value: Value<'_>, earlier: &[Region]) -> Parsed<String> {
    let expected = "a name of letters, digits, hyphens and underscores, such as \"us-east-1\"";
    let name = value.text(expected)?;
    let is_plain = |it: char| it.is_alphanumeric() || "-_".contains(it);
    if name.is_empty() || !name.chars().all(is_plain) {
        return Err(value.unexpected(expected));
    }
    if CHOSEN_REGIONS.contains(&name) || earlier.iter().any(|it| it.name == name) {
        return Err(value.error(format!(
            "the region name \"{name}\" is taken: choose another"
        )));
    }
    Ok(name.to_owned())
}

/// Returns the index of the region that `value` names.
pub(super) fn read_region(value: Value<'_>, regions: &[Region]) -> Parsed<usize> {
    if regions.is_empty() {
        return Err(value.error("the scenario has no regions: add [[region]] tables"));
    }
    let names = Vec::from_iter(regions.iter().map(|it| it.name.as_str()).zip(0..));
    value.one_of(&names)
}

/// Returns the latency for each pair of regions.
fn read_links(root: &mut Table<'_>, regions: &[Region]) -> Parsed<Vec<Vec<Latency>>> {
    // The pair `None` is the default.
    let mut given: Vec<(Option<[usize; 2]>, Latency)> = Vec::new();
    for mut table in root.tables("link")? {
        let pair = table.take("between").map(|it| read_pair(it, regions));
        let pair = pair.transpose()?;
        if given.iter().any(|(earlier, _)| *earlier == pair) {
            return Err(table.error("an earlier [[link]] has the same `between`: remove one"));
        }
        given.push((pair, read_latency(&mut table)?));
        table.finish()?;
    }
    let find = |pair| given.iter().find(|it| it.0 == pair).map(|it| it.1);
    let count = regions.len().max(1);
    let latency = |one: usize, other: usize| {
        let own = find(Some([one.min(other), one.max(other)]));
        // With a single region, the default can mean only the links within it.
        let default = find(None).filter(|_| one != other || count == 1);
        let local = (one == other).then_some(Latency::LOCAL);
        own.or(default).or(local).ok_or_else(|| {
            let (one, other) = (&regions[one].name, &regions[other].name);
            let value = root.peek("region").expect("two regions were read");
            value.error(format!(
                "no round-trip time between \"{one}\" and \"{other}\": add a [[link]] for them, \
                 or one without `between` for all pairs"
            ))
        })
    };
    let row = |one| (0..count).map(|other| latency(one, other)).collect();
    (0..count).map(row).collect()
}

pub(super) fn read_pair(value: Value<'_>, regions: &[Region]) -> Parsed<[usize; 2]> {
    let expected = "two region names such as [\"east\", \"west\"]";
    let [one, other] = value.array(expected)?[..] else {
        return Err(value.unexpected(expected));
    };
    let mut pair = [read_region(one, regions)?, read_region(other, regions)?];
    pair.sort_unstable();
    Ok(pair)
}

fn read_latency(table: &mut Table<'_>) -> Parsed<Latency> {
    let rtt = table.require("rtt", "a round-trip time such as \"60ms\"")?;
    let mut latency = Latency::with_default_jitter(rtt.one_number(RTT)? as u64);
    if let Some(jitter) = table.take("jitter") {
        latency.jitter_ns = jitter.one_number(JITTER)? as u64;
        if latency.jitter_ns > latency.rtt_ns {
            return Err(jitter.error("`jitter` must not exceed `rtt`"));
        }
    }
    Ok(latency)
}

/// Formats the tables that [`read`] turns into `deployment`.
pub(super) fn write(deployment: &Deployment) -> String {
    let topology = deployment.topology.as_ref();
    let mut text = topology.map(write_topology).unwrap_or_default();
    for it in &deployment.traffic {
        text += &traffic::write(it, deployment.regions());
    }
    text
}

fn write_topology(Topology { regions, links }: &Topology) -> String {
    let mut text = String::new();
    for Region { name, members } in regions {
        text += &format!("\n[[region]]\nname = \"{name}\"\nmembers = {members}\n");
    }
    for (one, row) in links.iter().enumerate() {
        for (other, latency) in row.iter().enumerate().skip(one) {
            text += "\n[[link]]\n";
            if !regions.is_empty() {
                let (one, other) = (&regions[one].name, &regions[other].name);
                text += &format!("between = [\"{one}\", \"{other}\"]\n");
            }
            let rtt = RTT.format(latency.rtt_ns as i64);
            let jitter = JITTER.format(latency.jitter_ns as i64);
            text += &format!("rtt = {rtt}\njitter = {jitter}\n");
        }
    }
    text
}
