//! Golden test of authorization: calls every RPC with every kind of credentials, and compares the
//! responses with those recorded from etcd.

use quorate_testkit::auth_matrix::{self, ETCD_TABLE};
use quorate_testkit::quorate;

/// Returns the lines that appear in only one of two rendered tables, each with its row heading. A
/// table has an unindented heading for each request, followed by indented lines for the responses.
fn differences(ours: &str, etcd: &str) -> Vec<String> {
    let (ours, etcd): (Vec<_>, Vec<_>) = (ours.lines().collect(), etcd.lines().collect());
    let lines_only_in = |sign: &str, left: &[&str], right: &[&str]| -> Vec<String> {
        let mut row = "";
        let mut found = Vec::new();
        for line in left {
            if !line.starts_with(' ') {
                row = line;
            }
            // Each table has one heading line per request, followed by indented response lines.
            // `row` is the current heading. Look for a response line only under the same heading in
            // the other table.
            let row_index = right.iter().position(|other| *other == row);
            let right_lines = row_index.map_or(&[][..], |row_index| &right[row_index + 1..]);
            let right_lines = right_lines.iter().take_while(|line| line.starts_with(' '));
            let exists = *line == row && row_index.is_some();
            if !exists && !right_lines.clone().any(|other| other == line) {
                found.push(format!("{sign} {row}\n    {}", line.trim()));
            }
        }
        found
    };
    let mut all = lines_only_in("here:", &ours, &etcd);
    all.extend(lines_only_in("etcd:", &etcd, &ours));
    all
}

#[tokio::test]
async fn every_caller_gets_the_same_response_as_from_etcd() {
    let table = auth_matrix::run(&quorate()).await.unwrap();
    let found = differences(&auth_matrix::render(&table), ETCD_TABLE);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn differences_detects_an_altered_table() {
    assert!(differences(ETCD_TABLE, ETCD_TABLE).is_empty());
    let altered = ETCD_TABLE.replacen("<- auth off, alice, ", "<- auth off, ", 1);
    let found = differences(&altered, ETCD_TABLE);
    assert_eq!(found.len(), 2, "{found:?}");
    let shorter = ETCD_TABLE.replacen("KV/Range: k/a\n", "", 1);
    assert!(!differences(&shorter, ETCD_TABLE).is_empty());
}
