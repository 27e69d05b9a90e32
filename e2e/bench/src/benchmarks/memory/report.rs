//! The table and chart of the `memory` benchmark.

use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use quorate_etcd_cli::table::Table;

use super::{Delay, Figures, Point};
use crate::benchmarks::output::{Chart, ChartResult, ReportRow};

/// Each server's name and two colors, because a chart panel plots up to two lines per server.
const SERVERS: [(&str, [RGBColor; 2]); 2] = [
    ("Quorate", [RGBColor(46, 125, 50), RGBColor(150, 190, 152)]),
    ("etcd", [RGBColor(69, 90, 200), RGBColor(162, 172, 227)]),
];

/// A line in a chart panel: its label, and a function that selects the plotted value from a
/// server's measurements.
type Line = (&'static str, fn(&Figures) -> f64);

impl ReportRow for Point {
    const CHART: Option<Chart<Self>> = Some(chart);

    fn markdown(points: &[Self]) -> String {
        let mut rows = Vec::new();
        for point in points {
            let row = |server, figures| ServerRow {
                stored_bytes: point.stored_bytes,
                server,
                figures,
            };
            rows.push(row("quorate", point.ours));
            rows.extend(point.etcd.map(|figures| row("etcd", figures)));
        }
        table(&rows).markdown()
    }
}

/// One server's part of a [`Point`].
struct ServerRow {
    stored_bytes: u64,
    server: &'static str,
    figures: Figures,
}

fn table(rows: &[ServerRow]) -> Table<'_, ServerRow> {
    let per_byte = |bytes: fn(&Figures) -> u64| {
        move |row: &ServerRow| {
            let ratio = bytes(&row.figures) as f64 / row.stored_bytes as f64;
            format!("{ratio:.3}")
        }
    };
    let latency = |Delay { p50, p99 }| format!("{p50}, {p99} µs");
    let restart = |row: &ServerRow| match (row.figures.restart_ms, row.figures.cold_restart_ms) {
        (Some(warm), Some(cold)) => format!("{warm}, {cold} ms"),
        _ => String::new(),
    };
    Table::new(rows)
        .right("stored", |row| {
            format!("{:.2} GB", gigabytes(row.stored_bytes))
        })
        .left("server", |row| row.server)
        .right("memory per byte", per_byte(|it| it.own_bytes))
        .right("at peak", per_byte(|it| it.peak_bytes))
        .right("with mapped files", per_byte(|it| it.resident_bytes))
        .right("disk per byte", per_byte(|it| it.disk_bytes))
        .right("get newest: p50, p99", |row| latency(row.figures.newest_us))
        .right("get oldest: p50, p99", |row| latency(row.figures.oldest_us))
        .right("HashKV", |row| format!("{} ms", row.figures.hash_ms))
        .right("restart: warm, cold cache", restart)
}

fn gigabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e9
}

fn chart(points: &[Point], file: &Path) -> ChartResult {
    let area = SVGBackend::new(file, (1140, 380)).into_drawing_area();
    area.fill(&WHITE)?;
    let panels: [(&str, &[Line]); 3] = [
        (
            "Memory without mapped files, GB",
            &[
                ("idle", |it| gigabytes(it.own_bytes)),
                ("peak", |it| gigabytes(it.peak_bytes)),
            ],
        ),
        (
            "Disk, GB",
            &[("checkpoint and WAL", |it| gigabytes(it.disk_bytes))],
        ),
        (
            "Median get latency, µs",
            &[
                ("newest", |it| it.newest_us.p50 as f64),
                ("oldest", |it| it.oldest_us.p50 as f64),
            ],
        ),
    ];
    for (part, (title, lines)) in area.split_evenly((1, 3)).iter().zip(panels) {
        panel(part, title, points, lines)?;
    }
    area.present()?;
    Ok(())
}

fn panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    title: &str,
    points: &[Point],
    lines: &[Line],
) -> ChartResult {
    let mut series = Vec::new();
    for (number, (server, colors)) in SERVERS.into_iter().enumerate() {
        for ((name, value), color) in lines.iter().zip(colors) {
            let coordinate = |point: &Point| {
                let figures = [Some(point.ours), point.etcd][number];
                let growing = figures.filter(|it| it.restart_ms.is_none())?;
                Some((gigabytes(point.stored_bytes), value(&growing)))
            };
            let coordinates: Vec<_> = points.iter().filter_map(coordinate).collect();
            if !coordinates.is_empty() {
                series.push((format!("{server}, {name}"), color, coordinates));
            }
        }
    }
    let all = series.iter().flat_map(|(_, _, coordinates)| coordinates);
    let (widest, highest) = all.fold((0.0, 0.0), |most, (x, y)| (x.max(most.0), y.max(most.1)));
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 18))
        .margin(12)
        .x_label_area_size(36)
        .y_label_area_size(44)
        .build_cartesian_2d(0.0..widest * 1.05, 0.0..highest * 1.5)?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .x_desc("GB stored")
        .draw()?;
    for (name, color, coordinates) in series {
        let dots = coordinates
            .iter()
            .map(|coordinate| Circle::new(*coordinate, 3, color.filled()));
        chart.draw_series(dots)?;
        chart
            .draw_series([PathElement::new(coordinates, color.stroke_width(2))])?
            .label(name)
            .legend(move |(x, y)| Circle::new((x + 10, y), 4, color.filled()));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .background_style(WHITE)
        .label_font(("sans-serif", 14))
        .draw()?;
    Ok(())
}
