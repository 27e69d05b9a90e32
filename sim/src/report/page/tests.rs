//! Tests of the HTML report's size, contents and escaping.

use super::*;
use crate::case::options::Options;
use crate::engine::run::run_options;
use crate::runtime::record::record;

/// Returns the JSON that a report embeds.
fn embedded_data(report: &str) -> serde_json::Value {
    let (_, data) = report.split_once("id=\"data\">").unwrap();
    serde_json::from_str(data.split_once("</script>").unwrap().0).unwrap()
}

fn render_seed(seed: u64, failure: Option<&Failure>, title: &str) -> String {
    let (_, record) = record(|| run_options(seed, Options::sample_standard(seed), false));
    html(&HtmlReport {
        title,
        command: "quorate-sim repro 5",
        schedule: "",
        record: &record,
        failure,
        findings: Findings::default(),
    })
}

#[test]
fn report_of_a_long_run_is_bounded_in_size() {
    let failure = Failure::new(
        "durable.ack",
        "request 1f at index 12 is acknowledged without a quorum of disks",
    );
    let report = render_seed(5, Some(&failure), "random");
    assert!(report.len() < 3_000_000, "{} bytes", report.len());
    assert!(report.len() > 1_000_000, "{} bytes", report.len());
    let property = failure.property().unwrap();
    assert!(report.contains(property.description()));
    let anomaly = format!("\"anomaly\":\"{} (durable.ack)\"", property.anomaly());
    assert!(report.contains(&anomaly));
}

#[test]
fn report_includes_the_nearest_passing_run() {
    let run = |seed| record(|| run_options(seed, Options::sample_standard(seed), false)).1;
    let mut long_runs = (5..30).map(run).filter(|it| it.events.len() > 21_000);
    let (record, other) = (long_runs.next().unwrap(), long_runs.next().unwrap());
    let findings = Findings {
        origin: None,
        faults: vec![Fault {
            name: "m1 is cut off".to_owned(),
            need: FaultRole::InThisOrder,
        }],
        shrunk: Some("format = 1".to_owned()),
        other: Some(PassingRun {
            change: "without the partition".to_owned(),
            record: &other,
            differs: Some((20_000, 21_000)),
            first_difference: "m1 leads".to_owned(),
        }),
    };
    let report = html(&HtmlReport {
        title: "random",
        command: "",
        schedule: "",
        record: &record,
        failure: None,
        findings,
    });
    assert!(report.len() < 3_000_000, "{} bytes", report.len());
    let data = embedded_data(&report);
    let text = |run: &serde_json::Value, event: &serde_json::Value| {
        let event = &run["events"][event.as_u64().unwrap() as usize];
        run["texts"][event[4].as_u64().unwrap() as usize].clone()
    };
    let passing = &data["other"];
    assert_eq!(
        text(&data["run"], &passing["here"]),
        record.describe(20_000)
    );
    assert_eq!(
        text(&passing["run"], &passing["there"]),
        other.describe(21_000)
    );
    assert_eq!(data["faults"][0]["need"], "needed, in this order");
}

#[test]
fn user_text_is_escaped() {
    let report = render_seed(5, None, "</script><script>alert(1)</script><!--");
    assert!(!report.contains("<script>alert"));
    let comments = |text: &str| text.matches("<!--").count();
    assert_eq!(comments(&report), comments(SCRIPT));
    let data = embedded_data(&report);
    assert_eq!(data["title"], "</script><script>alert(1)</script><!--");
}
