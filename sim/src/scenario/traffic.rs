//! Parses and writes the `[[traffic]]` tables of a scenario.

use std::time::Duration;

use super::bounds::Bounds;
use super::deployment::read_region;
use super::source::Parsed;
use super::table::{Table, Value};
use super::when::Names;
use crate::case::deployment::{Endpoints, Leases, Region, Requests, Traffic, TrafficWork};
use crate::go_client::connection::Keepalive;
use crate::runtime::units::Unit;

const SECOND: i64 = 1_000_000_000;
const TIME: Unit = Unit::Duration(1_000_000);
const TTL: Unit = Unit::Seconds(2, 600);

/// Reads one table, and the bounds that apply to it alone. Every run has at least `members`.
pub(super) fn read(
    mut table: Table<'_>,
    regions: &[Region],
    members: u64,
) -> Parsed<(Traffic, Bounds)> {
    let kinds = ["put", "get", "keep-alive"].map(|it| (it, it));
    let kind = table.require("kind", "\"put\", \"get\" or \"keep-alive\"")?;
    let work = match kind.one_of(&kinds)? {
        "keep-alive" => TrafficWork::Leases(Leases {
            count: table.fixed("leases", Unit::Count(1, 200))?.unwrap_or(10) as u64,
            ttl: Duration::from_secs(table.fixed("ttl", TTL)?.unwrap_or(10) as u64),
        }),
        kind => TrafficWork::Requests(read_requests(&mut table, kind == "put")?),
    };
    let region = table.take("region").map(|it| read_region(it, regions));
    let region = region.transpose()?.unwrap_or(0);
    let endpoints = match table.take("endpoints") {
        Some(value) => read_endpoints(value, regions.get(region), members)?,
        None => Endpoints::All,
    };
    let keepalive = read_keepalive(&mut table)?;
    let mut bounds = Bounds::default();
    if let Some(value) = table.take("expect") {
        bounds = Bounds::read_for(value, &work)?;
    }
    table.finish()?;
    let traffic = Traffic {
        work,
        region,
        endpoints,
        keepalive,
    };
    Ok((traffic, bounds))
}

fn read_requests(table: &mut Table<'_>, is_write: bool) -> Parsed<Requests> {
    let mut value_bytes = None;
    if is_write {
        let given = table.fixed("value_bytes", Unit::Bytes(1, 100_000))?;
        value_bytes = Some(given.unwrap_or(256) as u64);
    }
    Ok(Requests {
        value_bytes,
        rate: table.fixed("rate", Unit::Count(1, 10_000))?.unwrap_or(100) as u64,
        deadline_ns: table.fixed("deadline", TIME)?.unwrap_or(5 * SECOND) as u64,
    })
}

fn read_endpoints(value: Value<'_>, region: Option<&Region>, members: u64) -> Parsed<Endpoints> {
    let names = Names {
        members,
        faults: &[],
    };
    if value.is_array() {
        return names.read_members(value).map(Endpoints::Members);
    }
    let expected = format!("\"all\", \"local\", \"m1\" to \"m{members}\", or a list of members");
    match value.text(&expected)? {
        "all" => Ok(Endpoints::All),
        "local" if region.is_some_and(|it| it.members == 0) => {
            Err(value.error("the clients' region has no members: use \"all\""))
        }
        "local" => Ok(Endpoints::Local),
        name => match names.member(name) {
            Some(number) => Ok(Endpoints::Members(vec![number])),
            None => Err(value.unexpected(&expected)),
        },
    }
}

/// Reads `client`, and the keys that override its settings.
fn read_keepalive(table: &mut Table<'_>) -> Parsed<Option<Keepalive>> {
    let profiles = [
        ("go", None),
        ("kube-apiserver", Some(Keepalive::KUBE_APISERVER)),
    ];
    let profile = table.take("client").map(|it| it.one_of(&profiles));
    let profile = profile.transpose()?.flatten();
    let mut read = |key| {
        let nanos = table.fixed(key, TIME)?;
        Ok(nanos.map(|it| Duration::from_nanos(it as u64)))
    };
    let time = read("keepalive_time")?.or(profile.map(|it| it.time));
    let timeout = read("keepalive_timeout")?.or(profile.map(|it| it.timeout));
    match (time, table.peek("keepalive_timeout")) {
        (Some(time), _) => Ok(Some(Keepalive {
            time,
            timeout: timeout.unwrap_or(Keepalive::DEFAULT_TIMEOUT),
        })),
        (None, Some(value)) => Err(value.error(
            "the Go client ignores `keepalive_timeout` unless `keepalive_time` is set: set both",
        )),
        (None, None) => Ok(None),
    }
}

/// Formats the table that [`read`] turns into `traffic`.
pub(super) fn write(traffic: &Traffic, regions: &[Region]) -> String {
    let mut text = format!("\n[[traffic]]\nkind = \"{}\"\n", traffic.work.kind());
    let mut add = |key: &str, value: String| text += &format!("{key} = {value}\n");
    let time = |time: Duration| TIME.format(time.as_nanos() as i64);
    match traffic.work {
        TrafficWork::Leases(Leases { count, ttl }) => {
            add("leases", count.to_string());
            add("ttl", time(ttl));
        }
        TrafficWork::Requests(requests) => {
            if let Some(bytes) = requests.value_bytes {
                add("value_bytes", bytes.to_string());
            }
            add("rate", requests.rate.to_string());
            add("deadline", TIME.format(requests.deadline_ns as i64));
        }
    }
    if let Some(Region { name, .. }) = regions.get(traffic.region) {
        add("region", format!("\"{name}\""));
    }
    match &traffic.endpoints {
        Endpoints::All => {}
        Endpoints::Local => add("endpoints", "\"local\"".to_owned()),
        Endpoints::Members(numbers) => add("endpoints", super::write::member_list(numbers)),
    }
    if let Some(keepalive) = traffic.keepalive {
        add("keepalive_time", time(keepalive.time));
        add("keepalive_timeout", time(keepalive.timeout));
    }
    text
}
