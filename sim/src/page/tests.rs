use super::*;
use crate::options::Options;
use crate::record::record;
use crate::run::run_options;

fn page(seed: u64, failure: Option<&Failure>, title: &str) -> String {
    let (_, record) = record(|| run_options(seed, Options::draw_standard(seed), false));
    html(&Page {
        title,
        command: "quorate-sim repro 5",
        schedule: "",
        record: &record,
        failure,
        findings: Findings::default(),
    })
}

#[test]
fn a_long_run_fits_on_a_page() {
    let failure = Failure {
        checker: "durable.ack".to_owned(),
        message: "request 1f at index 12 is acknowledged without a quorum of disks".to_owned(),
    };
    let page = page(5, Some(&failure), "random");
    assert!(page.len() < 3_000_000, "{} bytes", page.len());
    assert!(
        page.len() > 1_000_000,
        "it shows {} events",
        choose::EVENTS_MAX
    );
    let property = failure.property().expect("a known property");
    assert!(page.contains(property.description()));
    let anomaly = format!("\"anomaly\":\"{} (durable.ack)\"", property.anomaly());
    assert!(page.contains(&anomaly));
}

#[test]
fn the_nearest_run_that_passes_has_room_beside_the_one_that_fails() {
    let run = |seed| record(|| run_options(seed, Options::draw_standard(seed), false)).1;
    let (record, other) = (run(5), run(6));
    let findings = Findings {
        origin: None,
        faults: vec![Fault {
            name: "m1 is cut off".to_owned(),
            need: Need::InThisOrder,
        }],
        shrunk: Some("format = 1".to_owned()),
        other: Some(Other {
            change: "without the partition".to_owned(),
            record: &other,
            differs: Some((20_000, 21_000)),
            first_difference: "m1 leads".to_owned(),
        }),
    };
    let page = html(&Page {
        title: "random",
        command: "",
        schedule: "",
        record: &record,
        failure: None,
        findings,
    });
    assert!(page.len() < 3_000_000, "{} bytes", page.len());
    let (_, data) = page.split_once("id=\"data\">").unwrap();
    let (data, _) = data.split_once("</script>").unwrap();
    let data: serde_json::Value = serde_json::from_str(data).unwrap();
    let text = |run: &serde_json::Value, event: &serde_json::Value| {
        let event = &run["events"][event.as_u64().expect("it is there") as usize];
        run["texts"][event[4].as_u64().unwrap() as usize]
            .as_str()
            .unwrap()
            .to_owned()
    };
    assert_eq!(
        text(&data["run"], &data["other"]["here"]),
        record.tell(20_000)
    );
    assert_eq!(
        text(&data["other"]["run"], &data["other"]["there"]),
        other.tell(21_000)
    );
    assert_eq!(data["faults"][0]["need"], "needed, in this order");
}

#[test]
fn nothing_that_a_user_chose_is_markup() {
    let page = page(5, None, "</script><script>alert(1)</script><!--");
    assert!(!page.contains("<script>alert"));
    assert_eq!(page.matches("<!--").count(), SCRIPT.matches("<!--").count());
    let (_, data) = page.split_once("id=\"data\">").unwrap();
    let (data, _) = data.split_once("</script>").unwrap();
    let data: serde_json::Value = serde_json::from_str(data).unwrap();
    assert_eq!(data["title"], "</script><script>alert(1)</script><!--");
}
