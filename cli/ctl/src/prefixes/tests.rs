use expect_test::expect;

pub(crate) use quorate_net::diagnostics::Load;

use super::*;

/// Returns a report in which `prefix` has all the load of one second.
pub(crate) fn load_report(prefix: &str, load: Load) -> PrefixReport {
    let row = PrefixRow {
        prefix: prefix.into(),
        load: Some(load),
        ..PrefixRow::default()
    };
    PrefixReport {
        prefixes: vec![row.clone()],
        total: Some(row),
        window_ms: 1000,
        ..PrefixReport::default()
    }
}

fn space(prefix: &str, live_bytes: u64, history_bytes: u64) -> PrefixRow {
    PrefixRow {
        prefix: prefix.into(),
        space: Some(Space {
            live_bytes,
            history_bytes,
            ..Space::default()
        }),
        ..PrefixRow::default()
    }
}

#[test]
fn load_is_summed_over_members_with_different_windows() {
    let reads = |prefix, reads, window_ms| PrefixReport {
        window_ms,
        ..load_report(
            prefix,
            Load {
                reads,
                ..Load::default()
            },
        )
    };
    let reports = [
        reads("/a/", 90, 30_000),
        reads("/b/", 60, 30_000),
        reads("/b/", 120, 60_000),
    ];
    let ranking = Ranking::<Rates>::new(&reports.each_ref(), 1);
    let rows: Vec<_> = ranking
        .prefixes
        .iter()
        .map(|it| (&*it.name, it.usage.reads))
        .collect();
    assert_eq!((rows, ranking.total.reads), (vec![("/b/", 4.0)], 7.0));
}

#[test]
fn subprefixes_are_nested_unless_their_parent_is_hidden() {
    let report = PrefixReport {
        prefixes: vec![space("/a/", 20, 60), space("", 1, 0)],
        subprefixes: vec![
            space("/a/x/", 15, 60),
            space("/a/", 5, 0),
            space("/b/\x1b/", 9, 0),
        ],
        total: Some(space("", 40, 60)),
        restricted: true,
        ..PrefixReport::default()
    };
    let ranking = Ranking::<Space>::new(&[&report], ROWS);
    let table = ranking.table(&["PREFIX", "LIVE"], |it| vec![size(it.live_bytes)]);
    expect![[r#"
        ┌────────────────────┬──────┐
        │       PREFIX       │ LIVE │
        ├────────────────────┼──────┤
        │ /a/                │ 20 B │
        │   /a/x/            │ 15 B │
        │ /b/\u{1b}/         │  9 B │
        │ (no common prefix) │  1 B │
        │ (total)            │ 40 B │
        └────────────────────┴──────┘
        Only the prefixes that this user may read are listed.
    "#]]
    .assert_eq(&table);
    assert_eq!(
        ranking.summary(),
        "/a/x/ holds 75% of the data: 15 B live, 60 B of history; prefixes that this user may not \
         read are hidden"
    );
}
