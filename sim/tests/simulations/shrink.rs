//! End-to-end tests of shrinking and root-cause analysis, using injected bugs.
#![cfg(feature = "museum")]

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_core::bugs::{Bug, set_injected, with_trigger_limit};
use quorate_sim::case::options::{Case, Options};
use quorate_sim::engine::run::{catch_panics, run_scenario};
use quorate_sim::engine::world::StepKind;
use quorate_sim::runtime::budget::{self, Budget, events_in};
use quorate_sim::scenario::Scenario;
use quorate_sim::scenario::write::write as write_scenario;
use quorate_sim::search::bugs::{BugTarget, Grouping, SEARCH_SEED_STRIDE, site};
use quorate_sim::search::cause::{Attribution, Cause, Origin};
use quorate_sim::search::shrink::{Failing, Shrinker, normalize, run_case};

#[test]
fn injected_bug_shrinks_to_a_scenario_that_fails_only_with_the_bug() {
    catch_panics();
    set_injected(Bug::CommitIndexUnsorted, true);
    let mut options = Options::sample(0);
    normalize(&mut options);
    let case = Case::new(0, options);
    let trial = run_case(&case, u64::MAX);
    let failing = Failing {
        case,
        failure: trial.failure.unwrap(),
        events: trial.events,
        simulated_ns: trial.simulated_ns,
    };
    let (failure, before) = (failing.failure.clone(), failing.events);
    // Shrink the failing run on this thread only (`jobs: 1`). This test injects its bug through a
    // thread-local variable, so the bug would be absent from runs on worker threads.
    let mut shrinker = Shrinker {
        run: &run_case,
        jobs: 1,
        events_max: u64::MAX,
        is_stopped: &|| false,
        tell: &mut |_| {},
    };
    let small = shrinker.shrink(failing);
    assert!(small.events * 5 < before, "{} of {before}", small.events);

    let text = write_scenario("x", "A bug.", &small.case);
    let scenario = Scenario::parse("x.toml", &text).unwrap();
    let seed = scenario.seed.unwrap();
    let again = run_scenario(&scenario, seed, false);
    assert!(
        again.failure.is_some_and(|it| it.is_equivalent(&failure)),
        "{text}"
    );
    assert_eq!(again.events, small.events);

    let cause = Cause::find(&small, 1);
    let last = cause.curve.last().unwrap();
    assert!(last.share.failed > 0, "{:?}", cause.curve);

    set_injected(Bug::CommitIndexUnsorted, false);
    let fixed = run_scenario(&scenario, seed, false);
    assert_eq!(fixed.failure, None);
}

fn bug_searches(bugs: &[&str]) -> Vec<BugTarget> {
    // Change to the workspace root, which contains `scenarios/`. No test in this file needs another
    // working directory.
    std::env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).unwrap();
    let searches = bugs.iter().map(|id| BugTarget::new(Bug::find(id).unwrap()));
    searches.collect::<Result<_, _>>().unwrap()
}

#[test]
fn failure_analysis_matches_the_injected_bug() {
    catch_panics();
    // How far a run shrinks depends on the run. B08's first seed is the README's example.
    let first_seeds = [1, SEARCH_SEED_STRIDE];
    for (search, from) in bug_searches(&["B08", "B11"]).into_iter().zip(first_seeds) {
        let catch = search.find_failure(from, 50).unwrap();
        let explained = search.analyze(&catch, events_in(Duration::from_secs(60)));
        let explained = explained.unwrap();
        let (small, id) = (&explained.small, search.bug.id());
        assert!(explained.ratio() >= 20.0, "{id}: {} events", small.events);
        let written = explained.written.unwrap();
        assert!(small.events * 2 <= written * 3, "{id}: {}", small.events);
        assert!(
            explained.has_expected_faults(search.bug),
            "{id}: {:?}",
            explained.cause.needed()
        );
        let distance = explained.distance();
        assert!(distance.is_some_and(|it| it <= 10), "{id}: {distance:?}");
    }
}

#[test]
fn failures_are_grouped_by_bug() {
    catch_panics();
    // These four injected bugs have similar symptoms. With two of them, a member responds before
    // its state is durable, which violates the property `raft.promise`. The other two lose fsynced
    // data. Collect five failing runs for each bug.
    let searches = bug_searches(&["B08", "B09", "B10", "B17"]);
    let grouping = Grouping::find(&searches, 5, SEARCH_SEED_STRIDE, 200, 2, |_| {});
    assert_eq!(grouping.bugs.len(), 20);
    let groups: Vec<_> = (0..grouping.groups.len())
        .map(|it| grouping.bugs_of(it))
        .collect();
    assert!(groups.iter().all(|bugs| bugs.len() == 1), "{groups:?}");
    for bug in ["B09", "B10", "B17"] {
        assert!(groups.contains(&vec![(bug, 5)]), "{groups:?}");
    }
    // If power fails within the step that B08 damages, the damage first shows at the next start.
    // About one in five of its failures therefore forms another group.
    assert!(grouping.correct_count() >= 18, "{groups:?}");
}

#[test]
fn latent_damage_is_traced_to_the_step_that_caused_it() {
    catch_panics();
    let searches = bug_searches(&["B17", "B23"]);
    for (search, step_kind) in searches.iter().zip([StepKind::Sync, StepKind::Checkpoint]) {
        let latent = (0..100).find_map(|seed| {
            let origin = search.with_bug(|| Origin::find(&search.sample(seed)))?;
            origin.is_latent.then(|| (search.sample(seed), origin))
        });
        let (case, origin) = latent.unwrap();
        let (_, trigger_events) =
            search.with_bug(|| with_trigger_limit(usize::MAX, || run_case(&case, u64::MAX)));
        // A new WAL segment loses data only once a write to it completes, a few events later.
        let is_near = |event: &u64| (*event..=event + 10).contains(&origin.event);
        assert!(
            trigger_events.iter().any(is_near),
            "{origin:?}: {trigger_events:?}"
        );
        assert_eq!(origin.occasion, step_kind);
        assert_eq!(Origin::find(&case), None, "the run passes without the bug");
    }
}

#[test]
fn inspections_detect_damage_in_wal_rows_indexes_and_watches() {
    catch_panics();
    for (bug, step_kind, damage) in [
        ("B18", StepKind::Start, "recovered an altered log entry"),
        ("B28", StepKind::Turn, "stores the wrong change"),
        ("B30", StepKind::Turn, "a watch went back"),
        ("B32", StepKind::Turn, "is missing history"),
        ("B33", StepKind::Start, "missing from its key index"),
        ("B35", StepKind::Turn, "a watch started too early"),
    ] {
        let search = bug_searches(&[bug]).remove(0);
        let origins =
            (0..500).filter_map(|seed| search.with_bug(|| Origin::find(&search.sample(seed))));
        // An injected bug can corrupt the state in more than one way, so not every failing run
        // reports the expected message, `damage`. Require that message in only one of the first
        // five failing runs.
        let is_expected = |it: &Origin| it.is_latent && it.damage.message.contains(damage);
        let origin = origins.take(5).find(is_expected).expect(bug);
        assert_eq!(origin.occasion, step_kind, "{bug}");
    }
}

#[test]
fn attribution_names_the_phase_and_the_module_of_a_bug() {
    catch_panics();
    for (bug, phase, basis) in [
        ("B04", "read index", "elimination"),
        ("B17", "WAL write", "damage"),
        ("B28", "apply of a lease entry", "damage"),
        ("B32", "compaction", "damage"),
    ] {
        let search = bug_searches(&[bug]).remove(0);
        let find = |seed| search.with_bug(|| Attribution::find(&search.sample(seed)));
        let found = (0..500).find_map(find).expect(bug);
        assert_eq!((found.phase, found.basis), (Some(phase), basis), "{bug}");
        let file = site(search.bug).unwrap();
        assert!(found.modules.iter().any(|it| it.contains(file)), "{found}");
    }
}

#[test]
fn a_bug_outside_the_core_is_attributed_to_no_module() {
    catch_panics();
    let search = bug_searches(&["B39"]).remove(0);
    let find = |seed| search.with_bug(|| Attribution::find(&search.sample(seed)));
    let found = (0..500).find_map(find).unwrap();
    assert!(
        found.to_string().ends_with("the module is unknown"),
        "{found}"
    );
}

#[test]
fn attribution_stops_in_the_middle_of_a_replay() {
    catch_panics();
    let search = bug_searches(&["B17"]).remove(0);
    let catch = search.find_failure(0, 50).unwrap();
    let (polls, before) = (AtomicU64::new(0), budget::spent());
    let is_stopped = || polls.fetch_add(1, Ordering::Relaxed) >= 10;
    let budget = Budget::new(u64::MAX, &is_stopped);
    let found = search.with_bug(|| Attribution::find_within(&search.sample(catch.seed), budget));
    assert!(found.is_none());
    assert!(budget::spent() - before < catch.events, "{catch:?}");
}

#[test]
fn unwritable_output_directory_is_reported() {
    let out = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml/not-a-directory");
    let (code, text) = simulate(
        "run --inject-bug B06 --seed 0 --json --shrink-limit 1s",
        out,
    );
    assert_eq!(code, Some(1), "{text}");
    let last = text.lines().last().unwrap();
    let group: serde_json::Value = serde_json::from_str(last).expect(last);
    let reason = group["unexplained"].as_str().expect(last);
    assert!(reason.starts_with("cannot write into "), "{reason}");
    assert_eq!(group["failures"][0]["seed"], 0);
}

const LABELS: [&str; 5] = [
    "Anomaly:",
    "Evidence:",
    "Faults needed:",
    "Where to look:",
    "Reproduce:",
];

/// Runs the simulator in the workspace root, with the output directory `out`. Returns its exit code
/// and stdout.
fn simulate(arguments: &str, out: &str) -> (Option<i32>, String) {
    let arguments = arguments.split(' ').chain(["--no-deadline", "--out", out]);
    let (code, stdout, _) = crate::simulator(&Vec::from_iter(arguments));
    (code, stdout)
}

/// Checks that a failure report starts with one line for each of `LABELS`, followed by a blank
/// line. Returns the text after each label.
fn headline(report: &str) -> [&str; 5] {
    let mut lines = report.lines();
    let texts = LABELS.map(|label| {
        let text = lines.next().and_then(|line| line.strip_prefix(label));
        text.unwrap_or_else(|| panic!("no `{label}` line in\n{report}"))
            .trim()
    });
    assert_eq!(lines.next(), Some(""), "{report}");
    for raw in ["MemberId", "Some(", "{", "b\""] {
        assert!(!texts[1].contains(raw), "`{raw}` in\n{report}");
    }
    assert!(texts.iter().all(|text| !text.is_empty()), "{report}");
    texts
}

/// Returns the rest of the first line in `report` that starts with `label`.
fn detail<'r>(report: &'r str, label: &str) -> &'r str {
    let text = report.lines().find_map(|line| line.strip_prefix(label));
    text.expect(report).trim()
}

/// Runs the reproduction command from a failure report through `sh`, with the already built
/// `quorate-sim` binary in place of `cargo run`. Checks that the run fails, and returns its stdout.
fn reproduce(command: &str) -> String {
    let cargo = "cargo run --release -p quorate-sim --features museum -- ";
    let arguments = command.strip_prefix(cargo).expect(command);
    let output = Command::new("sh")
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .args(["-c", &format!("\"$0\" {arguments} --quiet")])
        .arg(env!("CARGO_BIN_EXE_quorate-sim"))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn an_analyzed_failure_starts_with_five_lines_whose_command_reproduces_it() {
    // The directory name contains a space, to test that the printed reproduction command quotes its
    // paths.
    let out = concat!(env!("CARGO_TARGET_TMPDIR"), "/analyzed failures");
    for (bug, seed, expected, fault) in [
        (
            "B06",
            "0",
            "Commit without quorum (raft.committed-on-quorum)",
            "",
        ),
        (
            "B08",
            "21",
            "Data loss on restart (durable.recovered)",
            "power loss",
        ),
        ("B11", "1", "Raft state regression (raft.monotone)", ""),
    ] {
        let command = format!("run --inject-bug {bug} --seed {seed} --shrink-limit 2s");
        let (code, text) = simulate(&command, out);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.lines().count() < 20, "{text}");
        let lines @ [anomaly, evidence, faults, hint, command] = headline(&text);
        assert_eq!(anomaly, expected, "{text}");
        assert!(faults.contains(fault), "{text}");
        assert!(!faults.contains("unknown"), "{text}");
        assert!(hint.starts_with("event "), "{text}");
        assert!(hint.contains("core/src/"), "{text}");
        assert_eq!(text.lines().last(), Some(command));
        assert_eq!(headline(&reproduce(command))[..2], [anomaly, evidence]);

        let read = |label| std::fs::read_to_string(detail(&text, label)).expect(label);
        assert_eq!(headline(&read("Full report:")), lines);
        let html = read("HTML report:");
        assert!(
            [anomaly, faults, hint].iter().all(|it| html.contains(it)),
            "{text}"
        );
    }
}

#[test]
fn many_unanalyzed_failures_share_one_report_that_says_so() {
    let out = concat!(env!("CARGO_TARGET_TMPDIR"), "/unanalyzed-failures");
    let run = "run --inject-bug B11 --seeds 0..16 --no-shrink --jobs 1";
    let (code, text) = simulate(run, out);
    assert_eq!(code, Some(1), "{text}");
    let [anomaly, evidence, faults, hint, command] = headline(&text);
    assert!(faults.starts_with("unknown"), "{text}");
    assert!(
        hint.contains("recovery: core/src/machine/node (recover.rs)"),
        "{text}"
    );
    let build = detail(&text, "Simulator:");
    assert!(
        command.ends_with(&format!("--found-with {build}")),
        "{text}"
    );
    let seeds = detail(&text, "Failing seeds:");
    assert!(seeds.split(", ").count() > 4, "{text}");
    assert_eq!(text.matches(anomaly).count(), 1, "{text}");
    assert_eq!(headline(&reproduce(command))[..2], [anomaly, evidence]);

    // The JSON output, from which CI builds its summary, must contain the same five opening lines
    // as the text report.
    let (_, json) = simulate(&format!("{run} --json"), out);
    let mut lines = json
        .lines()
        .map(|line| serde_json::from_str(line).expect(line));
    let first = lines.find(|line: &serde_json::Value| line.get("headline").is_some());
    let first = first.unwrap();
    assert!(
        text.contains(first["headline"].as_str().unwrap()),
        "{first}"
    );
    assert_eq!(first["diagnosis"]["module"], "node", "{first}");
    assert_eq!(first["simulator"], build, "{first}");
}

#[test]
fn shrink_starts_with_the_five_lines() {
    let out = concat!(env!("CARGO_TARGET_TMPDIR"), "/shrunk-failures");
    let (code, text) = simulate("shrink 0 --inject-bug B06 --time-limit 1s", out);
    assert_eq!(code, Some(0), "{text}");
    let [anomaly, .., command] = headline(&text);
    assert_eq!(text.lines().last(), Some(command));
    assert_eq!(headline(&reproduce(command))[0], anomaly);
}
