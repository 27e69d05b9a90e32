//! The comparison as a self-contained HTML page: the table, a bar chart for each figure, and the
//! course of the worst runs.

use std::time::Duration;

use super::{GroupFigures, HEADINGS, LEGEND, Row, duration, percent};
use crate::report::page::BASE_STYLE;
use crate::report::timeline::{self, escape};

const STYLE: &str = include_str!("comparison.css");

/// One row of a chart: a solid bar, a pale bar that continues it, and their label.
struct Bar {
    solid: f64,
    pale: f64,
    label: String,
}

pub(super) fn page(rows: &[Row]) -> String {
    let charts = [
        chart("Outage: median, and worst", rows, |it| {
            Some(time_bar(it.outage()?))
        }),
        chart("Latency: p50, and p99", rows, |it| {
            Some(time_bar(it.latency()?))
        }),
        chart("Failed requests", rows, |it| {
            Some(share_bar(it.failed_share()?))
        }),
        chart("Lost leases", rows, |it| {
            Some(share_bar(it.lost_lease_share()?))
        }),
    ];
    let lines =
        std::iter::once(HEADINGS.map(str::to_owned)).chain(rows.iter().flat_map(Row::lines));
    let lines = lines.enumerate().map(|(index, cells)| {
        let tag = if index == 0 { "th" } else { "td" };
        let cells = cells.map(|cell| format!("<{tag}>{}</{tag}>", escape(&cell)));
        format!("<tr>{}</tr>\n", cells.concat())
    });
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Quorate scenario comparison</title>\n<style>\n{BASE_STYLE}\n{STYLE}\n{}</style>\n</head>\n\
         <body>\n<main class=\"comparison\">\n<h1>Quorate scenario comparison</h1>\n\
         <section>\n<table>\n{}</table>\n<p class=\"muted\">{LEGEND}</p>\n</section>\n{}{}</main>\n</body>\n</html>\n",
        timeline::STYLE,
        String::from_iter(lines),
        charts.concat(),
        String::from_iter(rows.iter().map(worst_runs)),
    )
}

fn worst_runs(row: &Row) -> String {
    if row.figures.groups.is_empty() {
        return String::new();
    }
    let charts = row
        .figures
        .groups
        .iter()
        .map(|it| timeline::figure(&it.worst));
    let (title, charts) = (escape(&row.title()), String::from_iter(charts));
    format!("<section>\n<h2>{title}: the worst run of each traffic</h2>\n{charts}</section>\n")
}

/// Returns a chart with a linear scale, or nothing if no row has the figure.
fn chart(title: &str, rows: &[Row], bar: impl Fn(&GroupFigures) -> Option<Bar>) -> String {
    let groups = rows.iter().flat_map(|row| {
        let title = |group: &GroupFigures| match row.figures.groups.len() {
            1 => row.title(),
            _ => format!("{}, traffic {}", row.title(), group.label()),
        };
        row.figures.groups.iter().map(move |it| (title(it), it))
    });
    let bars = Vec::from_iter(groups.filter_map(|(title, group)| Some((title, bar(group)?))));
    if bars.is_empty() {
        return String::new();
    }
    let max = bars
        .iter()
        .map(|(_, it)| it.pale)
        .fold(f64::MIN_POSITIVE, f64::max);
    let lines = bars.iter().map(|(title, bar)| {
        let [solid, pale] = [bar.solid, bar.pale - bar.solid].map(|it| 100.0 * it / max);
        let (title, label) = (escape(title), escape(&bar.label));
        format!(
            "<span>{title}</span><div><i style=\"width:{solid:.2}%\"></i>\
             <i class=\"pale\" style=\"width:{pale:.2}%\"></i></div><span>{label}</span>\n"
        )
    });
    let lines = String::from_iter(lines);
    format!("<section>\n<h2>{title}</h2>\n<div class=\"bars\">\n{lines}</div>\n</section>\n")
}

fn time_bar([low, high]: [Duration; 2]) -> Bar {
    Bar {
        solid: low.as_secs_f64(),
        pale: high.as_secs_f64(),
        label: format!("{}, {}", duration(low), duration(high)),
    }
}

fn share_bar(share: f64) -> Bar {
    Bar {
        solid: share,
        pale: share,
        label: percent(share),
    }
}
