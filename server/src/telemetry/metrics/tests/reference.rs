//! Generates `docs/reference/metrics.md` from the output of `/metrics`.

use quorate_testkit::reference::Page;

use super::{parse_families, populated_metrics};

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), feature = "portable"),
    ignore = "some metrics need /proc"
)]
fn reference_page_is_current() {
    let mut page = Page::new(
        "Metrics",
        "A member serves these metrics at `/metrics`. Some appear only once they have a sample, or \
         with `--metrics extensive`. See [Monitor a cluster](../guides/monitor.md), and the \
         [differences from etcd](compatibility.md#metrics).",
    );
    let (metrics, gauges) = populated_metrics();
    let text = metrics.render(&gauges);
    for (title, is_own) in [("Quorate only", true), ("Shared with etcd", false)] {
        page.heading(2, title);
        let families = parse_families(&text).into_iter();
        for (name, schema) in families.filter(|it| it.0.starts_with("quorate_") == is_own) {
            let mut term = format!("`{name}`, {}", schema.kind);
            if !schema.labels.is_empty() {
                term += &format!(" by `{}`", Vec::from_iter(schema.labels).join("`, `"));
            }
            let prefix = format!("# HELP {name} ");
            let help = text.lines().find_map(|line| line.strip_prefix(&prefix));
            page.entry(&term, help.unwrap());
        }
    }
    page.assert_current("metrics.md");
}
