//! Summarizes the matrix as Markdown. The JSON file has every cell.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_cli::table::Table;

use super::matrix::{Cell, Losses, Outcome, Role, Row, Verdict};
use crate::benchmarks::output::ReportRow;

const SECTIONS: [(Verdict, &str); 4] = [
    (Verdict::Worse, "Worse on Quorate"),
    (
        Verdict::Exempt,
        "Exempt: leases restart when leadership moves, and are renewed only with a quorum",
    ),
    (Verdict::Better, "Better on Quorate"),
    (
        Verdict::Unconfirmed,
        "Worse on Quorate too rarely or by too little to rule out chance",
    ),
];

const LEGEND: &str = "
A cell is one item of the clients with the same fault, credentials, endpoints and member.
A fault is repeated only where Quorate did worse, so a result in its favor may be chance.
Losses are totals over all rounds: of clients, of failed requests, or of seconds of late expiry.
";

/// Describes one run in a line.
pub(super) fn losses(outcomes: &[Outcome]) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for outcome in outcomes.iter().filter(|it| it.error.is_some()) {
        *counts.entry(outcome.item).or_default() += outcome.size;
    }
    let counts = counts
        .iter()
        .map(|(item, count)| format!("{} ({count})", item.title()));
    match join(counts, ", ") {
        list if list.is_empty() => format!("all {} items survived", outcomes.len()),
        list => format!("lost {list}"),
    }
}

impl ReportRow for Row {
    /// Counts the cells of each verdict, and lists those in which the servers differ.
    fn markdown(rows: &[Self]) -> String {
        let select = |verdict| rows.iter().filter(move |it| it.verdict == verdict);
        let is_intact = |row: &&Row| row.quorate.errors.is_empty();
        let intact = select(Verdict::Same).filter(is_intact).count();
        let mut counts = vec![
            ("Survives on both", intact),
            ("Lost on both", select(Verdict::Same).count() - intact),
        ];
        counts.extend(SECTIONS.map(|(verdict, title)| (title, select(verdict).count())));
        let mut text = Table::new(&counts)
            .left("Result", |(title, _)| title)
            .right("Cells", |(_, count)| count)
            .markdown();
        text += LEGEND;
        for (verdict, title) in SECTIONS {
            let rows: Vec<_> = select(verdict).collect();
            if !rows.is_empty() {
                text += &format!("\n## {title}\n\n{}", section_table(&rows));
            }
        }
        text
    }
}

/// The rows that share one line of a section's table. They have the same fault and verdict.
struct Line<'a> {
    clients: String,
    rows: Vec<&'a Row>,
}

impl Line<'_> {
    fn items(&self) -> String {
        let items: BTreeSet<_> = self.rows.iter().map(|it| it.cell.item).collect();
        join(items.iter().map(|it| it.title()), ", ")
    }

    fn losses(&self) -> String {
        let total = |server: fn(&Row) -> &Losses| -> usize {
            self.rows.iter().flat_map(|it| &server(it).lost).sum()
        };
        format!("{} / {}", total(|it| &it.quorate), total(|it| &it.etcd))
    }

    /// Returns an error of the server that did worse.
    fn example(&self) -> String {
        let row = self.rows[0];
        let errors = match row.verdict {
            Verdict::Better => &row.etcd.errors,
            _ => &row.quorate.errors,
        };
        errors
            .first()
            .map_or("", String::as_str)
            .replace('\n', "; ")
    }
}

fn section_table(rows: &[&Row]) -> String {
    let faults = rows.chunk_by(|a, b| a.cell.case.fault == b.cell.case.fault);
    let lines: Vec<_> = faults.flat_map(lines).collect();
    Table::new(&lines)
        .left("Fault", |line| line.rows[0].cell.case.fault.title())
        .left("Items", Line::items)
        .left("Clients", |line| &line.clients)
        .right("Losses: Quorate / etcd", Line::losses)
        .left("Example", Line::example)
        .markdown()
}

/// Groups the rows of one fault, with one line for all items that affect the same clients. A
/// measured item has its own unit, and so its own line.
fn lines<'a>(rows: &[&'a Row]) -> Vec<Line<'a>> {
    let items: BTreeSet<_> = rows.iter().map(|it| it.cell.item).collect();
    let mut groups = BTreeMap::<_, Vec<&Row>>::new();
    for item in items {
        let rows = rows.iter().copied().filter(|it| it.cell.item == item);
        let cells: Vec<_> = rows.clone().map(|it| &it.cell).collect();
        let measured = item.is_measured().then_some(item);
        groups
            .entry((clients(&cells), measured))
            .or_default()
            .extend(rows);
    }
    groups
        .into_iter()
        .map(|((clients, _), rows)| Line { clients, rows })
        .collect()
}

/// Describes the union of the cells' clients, by what they all have in common.
fn clients(cells: &[&Cell]) -> String {
    let common = |describe: fn(&Cell) -> &'static str| {
        let first = describe(cells[0]);
        cells
            .iter()
            .all(|it| describe(it) == first)
            .then_some(first)
    };
    let endpoints = common(|it| match it.all_endpoints {
        true => "all endpoints",
        false => "one endpoint",
    });
    let credentials = common(|it| it.case.credentials());
    let role = common(|it| match it.role {
        Some(Role::Leader) => "on the leader",
        Some(Role::FaultyFollower) => "on the faulty follower",
        Some(Role::Follower) => "on a healthy follower",
        None => "",
    });
    let parts = [role.filter(|it| !it.is_empty()), endpoints, credentials];
    match join(parts.into_iter().flatten(), ", ") {
        text if text.is_empty() => "various".to_owned(),
        text => text,
    }
}

fn join(parts: impl Iterator<Item = impl Into<String>>, separator: &str) -> String {
    parts.map(Into::into).collect::<Vec<_>>().join(separator)
}
