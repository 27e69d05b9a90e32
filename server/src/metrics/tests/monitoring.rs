//! The dashboard and the alert rules of `docs/monitoring`: whatever they name is there.

use saphyr::{LoadableYamlNode as _, Yaml};

use super::*;

/// The expressions of the dashboard, with the panels that hold them.
fn dashboard() -> Vec<(String, String)> {
    let text = include_str!("../../../../docs/monitoring/dashboard.json");
    let dashboard: serde_json::Value = serde_json::from_str(text).expect("it is JSON");
    let panels = dashboard["panels"].as_array().expect("it has panels");
    let mut expressions = Vec::new();
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let title = panel["title"].as_str().expect("a panel has a title");
        let targets = panel["targets"].as_array().expect("a panel asks something");
        assert!(!targets.is_empty(), "{title} is empty");
        for target in targets {
            let expression = target["expr"].as_str().expect("a target has an expression");
            expressions.push((title.to_owned(), expression.to_owned()));
        }
    }
    expressions
}

/// The expressions of the rules, with the names of these.
fn rules() -> Vec<(String, String)> {
    let text = include_str!("../../../../docs/monitoring/alerts.yaml");
    let documents = Yaml::load_from_str(text).expect("it is YAML");
    let groups = documents[0]["groups"].as_sequence().expect("it has groups");
    let rules = groups
        .iter()
        .flat_map(|group| group["rules"].as_sequence().expect("a group has rules"));
    let required_field = |rule: &Yaml<'_>, field: &str| {
        let value = rule[field].as_str().unwrap_or_default().trim().to_owned();
        assert!(!value.is_empty(), "a rule without {field}");
        value
    };
    rules
        .map(|rule| {
            for (part, field) in [
                ("labels", "severity"),
                ("annotations", "summary"),
                ("annotations", "description"),
            ] {
                required_field(&rule[part], field);
            }
            (required_field(rule, "alert"), required_field(rule, "expr"))
        })
        .collect()
}

/// The metrics of an expression, each with the labels that it is asked by.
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

/// Where the braces close, but for those in quotes.
fn end_of_matchers(inside: &str) -> usize {
    let mut is_quoted = false;
    inside
        .find(|character| {
            is_quoted ^= character == '"';
            character == '}' && !is_quoted
        })
        .expect("braces close")
}

fn matchers(inside: &str) -> Vec<String> {
    let mut labels = Vec::new();
    for (number, part) in inside.split('"').enumerate() {
        // Every other part is a value.
        if number % 2 == 0 && !part.is_empty() {
            labels.push(part.trim_matches([',', ' ', '=', '~', '!']).to_owned());
        }
    }
    labels
}

/// The labels of `by (…)` and `without (…)`.
fn grouping_labels(expression: &str) -> Vec<String> {
    let mut labels = Vec::new();
    for word in [" by (", " without ("] {
        for rest in expression.split(word).skip(1) {
            let (list, _) = rest.split_once(')').expect("parentheses close");
            labels.extend(list.split(',').map(|label| label.trim().to_owned()));
        }
    }
    labels
}

#[test]
fn dashboard_and_alerts_query_only_exported_metrics() {
    let (metrics, gauges) = populated_metrics();
    let families = parse_families(&metrics.render(&gauges));
    // What Prometheus adds to each sample.
    let implicit_labels = ["job", "instance", "pod", "le"];
    let (dashboard, rules) = (dashboard(), rules());
    assert!(dashboard.len() > 40 && rules.len() > 15, "all were read");
    for (source, expression) in dashboard.iter().chain(&rules) {
        let mut labels: BTreeSet<String> = implicit_labels
            .iter()
            .map(|label| (*label).to_owned())
            .collect();
        let selectors = selectors(expression);
        assert!(!selectors.is_empty(), "{source} asks for nothing");
        for (name, matched_labels) in &selectors {
            let family = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|suffix| name.strip_suffix(suffix))
                .filter(|family| families.contains_key(*family))
                .unwrap_or(name);
            if name == "up" {
                continue;
            }
            let schema = families
                .get(family)
                .unwrap_or_else(|| panic!("{source}: there is no {name}"));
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
    assert_eq!(quorate_only.len(), 27);
    assert!(quorate_only.is_subset(&queried), "{quorate_only:?}");
}
