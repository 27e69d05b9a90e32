//! Lists and names a run's random choices for the debugger's `draws` and `change` commands.

use crate::runtime::record::{EventIndex, RandomChoice, Record};

const NETWORK: &str = "network";

/// Display names of the random streams, indexed by [`Purpose`](crate::runtime::random::Purpose).
const PURPOSES: &[&str] = &[
    "unused",
    "cluster options",
    "disk contents after a power loss",
    "disk latency",
    NETWORK,
    "faults",
    "client behavior",
    "clocks",
    "member seed",
    "audits",
    "workload",
    "fault schedule",
    "restart delay",
    "healing order",
    "scenario",
    "corruption checks",
    "operator",
    "request IDs",
    "backups",
];

/// Lists the next `count` random choices made after event `at`, one per line.
pub(super) fn list(record: &Record, at: EventIndex, count: usize) -> Result<String, String> {
    let first = record.draws.partition_point(|choice| choice.after < at);
    let choices = record.draws.iter().enumerate().skip(first).take(count);
    let lines = choices.map(|(number, choice)| {
        let event = &record.events[choice.after.min(record.events.len() - 1)];
        let fraction = choice.value as f64 / u64::MAX as f64;
        format!(
            "choice {number} after event {}: {} = {fraction:.4}",
            event.number,
            name(record, choice)
        )
    });
    match lines.collect::<Vec<_>>().join("\n") {
        lines if lines.is_empty() => Err("there are no random choices after this event".to_owned()),
        lines => Ok(lines),
    }
}

/// Describes a random choice by the random number stream that produced it. The description has
/// three parts: the stream's purpose, the stream's owner (a member, client or link), and the
/// position of the choice in the stream.
pub(super) fn name(record: &Record, choice: &RandomChoice) -> String {
    let purpose = usize::try_from(choice.purpose).ok();
    let purpose = purpose
        .and_then(|purpose| PURPOSES.get(purpose))
        .unwrap_or(&"other");
    let members = &record.members;
    // For a network choice, `choice.node` combines the IDs of the sender and the receiver (see
    // `crate::runtime::network`). Try every pair of members to find which link it stands for.
    let links = members
        .iter()
        .flat_map(|from| members.iter().map(move |to| (from, to)));
    let mut links = links.filter(|(from, to)| from.0.0.rotate_left(32) ^ to.0.0 == choice.node);
    let owner = match (*purpose, links.next()) {
        (NETWORK, Some((from, to))) => format!("{} to {}", from.1, to.1),
        _ => choice.node.to_string(),
    };
    format!("{purpose} ({owner}), sample {}", choice.counter)
}

/// Converts a fraction from 0 to 1 to a raw 64-bit random value.
pub(super) fn value(fraction: f64) -> u64 {
    (fraction * u64::MAX as f64) as u64
}
