//! Checks that the dashboard and alert rules in `docs/monitoring` refer only to exported metrics
//! and labels.

use saphyr::{LoadableYamlNode as _, Yaml};

use super::*;

/// Returns the dashboard's queries, as (panel title, PromQL expression).
fn dashboard() -> Vec<(String, String)> {
    let text = include_str!("../../../../../docs/monitoring/dashboard.json");
    let dashboard: serde_json::Value = serde_json::from_str(text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let mut expressions = Vec::new();
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let title = panel["title"].as_str().unwrap();
        let targets = panel["targets"].as_array().unwrap();
        assert!(!targets.is_empty(), "{title} is empty");
        for target in targets {
            let expression = target["expr"].as_str().unwrap();
            expressions.push((title.to_owned(), expression.to_owned()));
        }
    }
    expressions
}

/// Returns the alert rules, as (alert name, PromQL expression). Asserts that each has a severity,
/// summary and description.
fn rules() -> Vec<(String, String)> {
    let text = include_str!("../../../../../docs/monitoring/alerts.yaml");
    let documents = Yaml::load_from_str(text).unwrap();
    let groups = documents[0]["groups"].as_sequence().unwrap();
    let rules = groups
        .iter()
        .flat_map(|group| group["rules"].as_sequence().unwrap());
    let required_field = |rule: &Yaml<'_>, field: &str| {
        let value = rule[field].as_str().unwrap_or_default().trim().to_owned();
        assert!(!value.is_empty(), "a rule without {field}");
        value
    };
    rules
        .map(|rule| {
            required_field(&rule["labels"], "severity");
            required_field(&rule["annotations"], "summary");
            required_field(&rule["annotations"], "description");
            (required_field(rule, "alert"), required_field(rule, "expr"))
        })
        .collect()
}

/// Returns the metric name and the label names of each selector in a PromQL expression.
fn selectors(expression: &str) -> Vec<(String, Vec<String>)> {
    let mut found = Vec::new();
    let mut rest = expression;
    let is_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    while let Some(start) = rest.find(|character: char| character.is_ascii_alphabetic()) {
        let name: String = rest[start..].chars().take_while(|c| is_name(*c)).collect();
        rest = &rest[start + name.len()..];
        let Some(inside) = rest.strip_prefix('{') else {
            continue;
        };
        let end = end_of_matchers(inside);
        let labels = matchers(&inside[..end]);
        found.push((name, labels));
        rest = &inside[end..];
    }
    found
}

/// Returns the offset of the `}` that ends a PromQL selector, given the text after its `{`. Braces
/// inside quotes are ignored.
fn end_of_matchers(inside: &str) -> usize {
    let mut is_quoted = false;
    inside
        .find(|character| {
            is_quoted ^= character == '"';
            character == '}' && !is_quoted
        })
        .unwrap()
}

fn matchers(inside: &str) -> Vec<String> {
    let mut labels = Vec::new();
    for (number, part) in inside.split('"').enumerate() {
        // Splitting at quotes yields label names (with their operators) at even positions, and
        // label values at odd positions. Keep only the names.
        if number % 2 == 0 && !part.is_empty() {
            labels.push(part.trim_matches([',', ' ', '=', '~', '!']).to_owned());
        }
    }
    labels
}

/// Returns the labels in an expression's `by (...)` and `without (...)` clauses.
fn grouping_labels(expression: &str) -> Vec<String> {
    let mut labels = Vec::new();
    for word in [" by (", " without ("] {
        for rest in expression.split(word).skip(1) {
            let (list, _) = rest.split_once(')').unwrap();
            labels.extend(list.split(',').map(|label| label.trim().to_owned()));
        }
    }
    labels
}

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), feature = "portable"),
    ignore = "needs /proc"
)]
fn dashboard_and_alerts_query_only_exported_metrics() {
    let (metrics, gauges) = populated_metrics();
    let families = parse_families(&metrics.render(&gauges));
    // Labels that Prometheus attaches when scraping, plus the histogram bucket label.
    let implicit_labels = [
        "job",
        "cluster",
        "namespace",
        "app_kubernetes_io_instance",
        "instance",
        "pod",
        "le",
    ];
    let (dashboard, rules) = (dashboard(), rules());
    assert!(dashboard.len() > 40 && rules.len() > 15, "too few queries");
    for (source, expression) in dashboard.iter().chain(&rules) {
        let mut labels = BTreeSet::from(implicit_labels.map(str::to_owned));
        let selectors = selectors(expression);
        assert!(!selectors.is_empty(), "{source} queries no metric");
        for (name, matched_labels) in &selectors {
            let family = family_of(name, &families);
            if name == "up" {
                continue;
            }
            let schema = families
                .get(family)
                .unwrap_or_else(|| panic!("{source}: {name} is not exported"));
            let is_histogram = schema.kind == "histogram";
            assert_eq!(is_histogram, family != name, "{source}: {name}");
            labels.extend(schema.labels.iter().cloned());
            for label in matched_labels {
                let exists =
                    schema.labels.contains(label) || implicit_labels.contains(&label.as_str());
                assert!(exists, "{source}: {name} has no label {label}");
            }
        }
        for label in grouping_labels(expression) {
            assert!(labels.contains(&label), "{source}: no label {label}");
        }
    }
}

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), feature = "portable"),
    ignore = "needs /proc"
)]
fn dashboard_shows_every_quorate_only_metric() {
    let queried: BTreeSet<String> = dashboard()
        .iter()
        .flat_map(|(_, expression)| selectors(expression))
        .map(|(name, _)| name.trim_end_matches("_bucket").to_owned())
        .collect();
    let quorate_only: BTreeSet<String> = exported_families()
        .into_iter()
        .filter(|name| name.starts_with("quorate_"))
        .collect();
    assert_eq!(quorate_only.len(), 66);
    assert!(quorate_only.is_subset(&queried), "{quorate_only:?}");
}

#[test]
fn every_dashboard_query_selects_one_cluster() {
    for (title, expression) in dashboard() {
        for (name, labels) in selectors(&expression) {
            for label in ["job", "cluster", "namespace", "app_kubernetes_io_instance"] {
                let is_selected = labels.iter().any(|it| it == label);
                assert!(is_selected, "{title}: {name} ignores {label}");
            }
        }
    }
}
