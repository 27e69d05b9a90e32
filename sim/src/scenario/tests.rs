//! Tests of the scenario parser. An invalid file must produce a precise error with its position in
//! the file. A valid file must always give the same options for the same seed.

use expect_test::expect;

use super::Scenario;
use crate::case::load::{Target as LoadTarget, WatchStart, Work};
use crate::case::plan::{Action, Direction, Shape, Target, Trigger};

const VALID: &str = r#"format = 1
name = "x"
[[load]]
kind = "put"
"#;

fn error(text: &str) -> String {
    format!("{}\n", Scenario::parse("x.toml", text).unwrap_err())
}

/// Parses each text as a scenario file, and returns the concatenated error messages.
fn errors_of_files(texts: &[&str]) -> String {
    texts.iter().map(|text| error(text)).collect()
}

/// Appends each of `lines` to its own copy of a valid scenario, and returns the concatenated error
/// messages.
fn errors_of_lines(lines: &[&str]) -> String {
    let error = |line| error(&format!("{VALID}{line}"));
    lines.iter().map(error).collect()
}

/// For each condition, parses a scenario in which that condition triggers a fault. Returns the
/// concatenated error messages. Each scenario also defines an earlier fault with the ID `a`, which
/// the condition can refer to.
fn errors_of_conditions(conditions: &[&str]) -> String {
    let head = "[[fault]]\nid = \"a\"\ndo = \"pause\"\nfrom = \"1s\"\n[[fault]]\ndo = \"pause\"\n";
    let error = |it| error(&format!("{VALID}{head}from = {{ when = \"{it}\" }}\n"));
    conditions.iter().map(error).collect()
}

/// Appends `line` to a valid scenario, and checks that the error starts with `expected`. Use this
/// for an error that lists all valid names, so that adding a name does not break the test.
fn assert_error_prefix(line: &str, expected: &str) {
    let text = errors_of_lines(&[line]);
    assert!(text.starts_with(expected), "{text}");
}

fn parse(text: &str) -> Scenario {
    Scenario::parse("x.toml", text).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn toml_syntax_errors_report_their_position() {
    let errors = errors_of_files(&["format = 1\nname = x\n", "format = 1\nformat = 1\n"]);
    expect![[r#"
        x.toml:2:8: string values must be quoted, expected literal string
         2 | name = x
           |        ^
        x.toml:2:1: duplicate key
         2 | format = 1
           | ^^^^^^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn format_and_workload_are_required() {
    let errors = errors_of_files(&[
        "",
        "format = 2\n",
        "format = \"1\"\n",
        "format = 1\n",
        "format = 1\nname = 7\n",
    ]);
    expect![[r#"
        x.toml:1:1: missing key `format` in the scenario: expected `format = 1`
         1 | 
           | ^
        x.toml:1:10: found 2, expected 1, the only format version that this build supports
         1 | format = 2
           |          ^
        x.toml:1:10: found "1", expected 1, the only format version that this build supports
         1 | format = "1"
           |          ^^^
        x.toml:1:1: the scenario has no workload: add at least one [[load]] or [[traffic]] table
         1 | format = 1
           | ^
        x.toml:2:8: found 7, expected the scenario's name as a string
         2 | name = 7
           |        ^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn unknown_keys_are_rejected() {
    let errors = errors_of_lines(&[
        "rte = 7\n",
        "[network]\ndelay = \"1ms\"\nlos = 0.5\n",
        "[[fault]]\ndo = \"pause\"\nfrom = \"1s\"\nshape = \"halves\"\n",
        "[[fault]]\ndo = \"reset\"\nfrom = \"1s\"\nfor = \"1s\"\n",
    ]);
    expect![[r#"
        x.toml:5:1: unknown key `rte` in [[load]]: expected one of `kind`, `clients`, `keys`, `value_bytes`, `target`, `pause`, `rate`
         5 | rte = 7
           | ^^^
        x.toml:7:1: unknown key `los` in [network]: expected one of `delay`, `loss`, `repeat`, `overtake`, `bytes_per_second`, `queue`, `hold`
         7 | los = 0.5
           | ^^^
        x.toml:8:1: unknown key `shape` in [[fault]]: expected one of `do`, `id`, `node`, `region`, `from`, `for`, `until`, `p`, `repeat`, `every`
         8 | shape = "halves"
           | ^^^^^
        x.toml:8:1: unknown key `for` in [[fault]]: expected one of `do`, `id`, `node`, `region`, `from`, `p`, `repeat`, `every`
         8 | for = "1s"
           | ^^^
    "#]]
    .assert_eq(&errors);
    let errors = errors_of_files(&["format = 1\nname = \"x\"\ncolour = \"red\"\n"]);
    expect![[r#"
        x.toml:3:1: unknown key `colour` in the scenario: expected one of `format`, `name`, `base`, `seed`, `chance`, `region`, `link`, `cluster`, `storage`, `disk`, `network`, `comparisons`, `clocks`, `time`, `traffic`, `load`, `fault`, `swarm`, `expect`, `skip`
         3 | colour = "red"
           | ^^^^^^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn wrong_types_and_units_are_rejected() {
    let errors = errors_of_lines(&[
        "[network]\nloss = \"much\"\n",
        "[network]\nloss = 1.5\n",
        "[network]\ndelay = 5\n",
        "[network]\ndelay = \"5 sm\"\n",
        "[network]\nhold = 1\n",
        "[cluster]\nmembers = 9\n",
        "[cluster]\nmembers = [3, 4, 5]\n",
        "[cluster]\nmembers = [5, 3]\n",
        "[cluster]\nmembers = { one_of = [] }\n",
        "[cluster]\nmembers = { any_of = [1] }\n",
    ]);
    expect![[r#"
        x.toml:6:8: found "much", expected a fraction from 0 to 1 such as 0.05
         6 | loss = "much"
           |        ^^^^^^
        x.toml:6:8: found 1.5, expected a fraction from 0 to 1 such as 0.05
         6 | loss = 1.5
           |        ^^^
        x.toml:6:9: found 5, expected a duration of at least "1us"
         6 | delay = 5
           |         ^
        x.toml:6:9: found "5 sm", expected a duration of at least "1us"
         6 | delay = "5 sm"
           |         ^^^^^^
        x.toml:6:8: found 1, expected true or false
         6 | hold = 1
           |        ^
        x.toml:6:11: found 9, expected a whole number from 1 to 7
         6 | members = 9
           |           ^
        x.toml:6:11: found an array of length 3, expected a range [min, max]; for a list of choices, use { one_of = [..] }
         6 | members = [3, 4, 5]
           |           ^^^^^^^^^
        x.toml:6:11: the range is reversed: 5 is greater than 3; write it as [min, max]
         6 | members = [5, 3]
           |           ^^^^^^
        x.toml:6:22: `one_of` is empty: list at least one value
         6 | members = { one_of = [] }
           |                      ^^
        x.toml:6:11: missing key `one_of` in the inline table: expected an array of values
         6 | members = { any_of = [1] }
           |           ^^^^^^^^^^^^^^^^
    "#]]
    .assert_eq(&errors);
    let errors = errors_of_files(&["cluster = 3\nformat = 1\nname = \"x\"\n"]);
    expect![[r#"
        x.toml:1:11: found 3, expected the table [cluster]
         1 | cluster = 3
           |           ^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn unknown_name_errors_list_the_valid_names() {
    assert_error_prefix(
        "[[fault]]\ndo = \"explode\"\nfrom = \"1s\"\n",
        "x.toml:6:6: found \"explode\", expected one of \"crash\", ",
    );
    assert_error_prefix(
        "[expect]\npass = [\"raft.*\", \"raff.*\"]\n",
        "x.toml:6:19: \"raff.*\" matches no property: expected a prefix followed by `*`, or one of ",
    );
    assert_error_prefix(
        "[expect]\nsometimes = [\"leader.lost\"]\n",
        "x.toml:6:14: found \"leader.lost\", expected one of \"backup.restored\", ",
    );
    let errors = errors_of_files(&["format = 1\nname = \"x\"\n[[load]]\nkind = \"putt\"\n"]);
    expect![[r#"
        x.toml:4:8: found "putt", expected one of "mixed", "put", "get", "get-serializable", "range", "range-serializable", "delete", "txn", "cas-chain", "register", "lease", "lock", "election", "watch", "compaction", "checkpoint", "backup", "auth", "txn-read", "auth-login", "range-selected", "bulk"
         4 | kind = "putt"
           |        ^^^^^^
    "#]]
    .assert_eq(&errors);
    let errors = errors_of_lines(&[
        "target = \"all-nodes\"\n",
        "[[fault]]\ndo = \"pause\"\nnode = \"m4\"\nfrom = \"1s\"\n",
        "[[fault]]\ndo = \"pause\"\nnode = \"cut.target\"\nfrom = \"1s\"\n",
    ]);
    expect![[r#"
        x.toml:5:10: found "all-nodes", expected one of "any", "each-member", "leader", "follower"
         5 | target = "all-nodes"
           |          ^^^^^^^^^^^
        x.toml:7:8: found "m4", expected "any", "leader", "follower", "m1" to "m3", "ID.target" or "not ID.target", where ID names an earlier fault
         7 | node = "m4"
           |        ^^^^
        x.toml:7:8: found "cut.target", expected "any", "leader", "follower", "m1" to "m3", "ID.target" or "not ID.target", where ID names an earlier fault
         7 | node = "cut.target"
           |        ^^^^^^^^^^^^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn impossible_combinations_are_rejected() {
    let pause = "[[fault]]\nid = \"a\"\ndo = \"pause\"\nfrom = \"1s\"\n";
    let errors = errors_of_lines(&[
        "rate = 5\npause = \"1s\"\n",
        "[time]\nsafety = \"5s\"\n[[fault]]\ndo = \"pause\"\nfrom = \"6s\"\n",
        "[[fault]]\ndo = \"pause\"\nfrom = \"3s\"\nuntil = \"2s\"\n",
        "[[fault]]\ndo = \"pause\"\nfrom = \"3s\"\nuntil = \"4s\"\nfor = \"1s\"\n",
        "[[fault]]\ndo = \"pause\"\nfrom = \"1s\"\nevery = \"1s\"\n",
        "[[fault]]\ndo = \"pause\"\n",
        "[[fault]]\ndo = \"partition\"\nshape = \"split\"\nsize = 3\nfrom = \"1s\"\n",
        "[cluster]\nmembers = [1, 5]\n[[fault]]\ndo = \"partition\"\nshape = \"bridge\"\nfrom = \"1s\"\n",
        "[[fault]]\nid = \"m1\"\ndo = \"pause\"\nfrom = \"1s\"\n",
        "[[fault]]\nid = \"Cut it\"\ndo = \"pause\"\nfrom = \"1s\"\n",
        &format!("{pause}{pause}"),
    ]);
    expect![[r#"
        x.toml:3:1: `rate` and `pause` cannot be combined: use only one of them
         3 | [[load]]
           | ^^^^^^^^
        x.toml:9:8: this fault would never start, because faults stop by 5 s: use an earlier `from`, or raise `safety` in [time]
         9 | from = "6s"
           |        ^^^^
        x.toml:8:9: `until` must be later than `from`, for every value in their ranges
         8 | until = "2s"
           |         ^^^^
        x.toml:5:1: the fault has more than one end: use only one of `for`, `until` and `restart_after`
         5 | [[fault]]
           | ^^^^^^^^^
        x.toml:5:1: `every` requires `repeat`, and a `from` that is a time rather than a condition
         5 | [[fault]]
           | ^^^^^^^^^
        x.toml:5:1: missing key `from` in [[fault]]: expected a time such as "5s", or { when = "leader.last > 20" }
         5 | [[fault]]
           | ^^^^^^^^^
        x.toml:8:8: `size` is too large: 3 must be less than the smallest cluster size, which is 3
         8 | size = 3
           |        ^
        x.toml:9:9: the shape "bridge" requires at least 3 members in every run: raise `members` in [cluster]
         9 | shape = "bridge"
           |         ^^^^^^^^
        x.toml:6:6: the fault ID "m1" is reserved: choose another
         6 | id = "m1"
           |      ^^^^
        x.toml:6:6: found "Cut it", expected an ID such as "cut": a lowercase letter, then lowercase letters, digits or hyphens
         6 | id = "Cut it"
           |      ^^^^^^^^
        x.toml:10:6: duplicate fault ID "a": each fault needs its own
         10 | id = "a"
            |      ^^^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn condition_errors_point_at_the_invalid_token() {
    let errors = errors_of_conditions(&[
        "",
        "leader.last >",
        "leader.last > much",
        "leader.lst > 5",
        "b.target.last > 5",
        "a.last > 5",
        "m4.last > 5",
        "leader.last > 5 or leader.term > 2",
        "5",
    ]);
    expect![[r#"
        x.toml:11:18: found the end of the condition, expected a number or a variable such as `leader.last`
         11 | from = { when = "" }
            |                  ^
        x.toml:11:30: found the end of the condition, expected a number or a variable such as `leader.last`
         11 | from = { when = "leader.last >" }
            |                              ^
        x.toml:11:32: found `much`, expected a number or a variable such as `leader.last`
         11 | from = { when = "leader.last > much" }
            |                                ^^^^
        x.toml:11:25: `leader` has no field `lst`: expected one of term, committed, applied, last, durable, revision, compacted, leads, runs, checkpoints, snapshots
         11 | from = { when = "leader.lst > 5" }
            |                         ^^^
        x.toml:11:18: found `b.target`, expected one of cluster, leader, m1, m2, m3, a, a.target (a fault must be defined before it is referenced)
         11 | from = { when = "b.target.last > 5" }
            |                  ^^^^^^^^
        x.toml:11:20: `a` has no field `last`: expected one of begun, over
         11 | from = { when = "a.last > 5" }
            |                    ^^^^
        x.toml:11:18: found `m4`, expected one of cluster, leader, m1, m2, m3, a, a.target (a fault must be defined before it is referenced)
         11 | from = { when = "m4.last > 5" }
            |                  ^^
        x.toml:11:34: found `or`, expected `and` or the end of the condition
         11 | from = { when = "leader.last > 5 or leader.term > 2" }
            |                                  ^^
        x.toml:11:18: found the end of the condition, expected one of <, <=, ==, !=, >=, >
         11 | from = { when = "5" }
            |                  ^
    "#]]
    .assert_eq(&errors);
}

#[test]
fn an_incomplete_watch_start_is_an_error() {
    for start in ["head ", "head −3"] {
        assert_error_prefix(
            &format!("[[load]]\nkind = \"watch\"\nstart = \"{start}\"\n"),
            &format!("x.toml:7:9: found \"{start}\", expected one of \"any\", "),
        );
    }
}

#[test]
fn parsed_options_match_the_file() {
    let text = r#"format = 1
name = "x"
[cluster]
members = 5
[network]
loss = 0.25
[[load]]
kind = "watch"
clients = 2
target = "each-member"
start = "head + 5..9"
[[fault]]
id = "cut"
do = "partition"
shape = "split"
size = 2
way = "out"
node = "leader"
from = "2s"
until = "5s"
[[fault]]
do = "power-loss"
node = "not cut.target"
from = { when = "cut.begun and leader.last >= cut.target.last + 3", at_most = "4s" }
restart_after = "100ms"
"#;
    let options = parse(text).sample(7).options;
    assert_eq!(options.members, 5);
    assert_eq!(options.network.loss_ppm, 250_000);
    let group = &options.load.groups[0];
    assert_eq!((group.clients, group.target), (2, LoadTarget::Each));
    let Work::Watch(watch) = group.work else {
        panic!("{group:?}")
    };
    let future = WatchStart::Future {
        ahead_min: 5,
        ahead_max: 9,
    };
    assert_eq!(watch.start, Some(future));
    let [cut, loss] = &options.plan[..] else {
        panic!("{:?}", options.plan)
    };
    assert_eq!(
        cut.action,
        Action::Partition(Shape::Split(2), Direction::Out)
    );
    assert_eq!(cut.target, Target::Leader);
    assert_eq!(cut.from, Trigger::At(2_000_000_000));
    assert_eq!(cut.until, Trigger::At(3_000_000_000));
    assert_eq!(loss.target, Target::NotSameAs(0));
    assert_eq!(loss.until, Trigger::At(100_000_000));
    let Trigger::When {
        predicate,
        at_most_ns,
    } = &loss.from
    else {
        panic!("{loss:?}")
    };
    assert_eq!(
        (predicate.comparisons.len(), *at_most_ns),
        (2, 4_000_000_000)
    );
}

#[test]
fn resizes_and_event_triggers_survive_normalization() {
    let text = format!(
        "{VALID}[[fault]]\ndo = \"resize\"\nvoters = 6\nrepeat = 2\n\
         from = {{ after = \"lease.expired\", occurrence = 3 }}\n\
         [[fault]]\ndo = \"replace-member\"\nfrom = \"1s\"\n"
    );
    let mut options = parse(&text).sample(0).options;
    crate::search::shrink::normalize(&mut options);
    let decode = |fault: &crate::case::plan::Fault| {
        let after = match fault.from {
            Trigger::Event {
                point, occurrence, ..
            } => Some((point.name, occurrence)),
            _ => None,
        };
        (fault.action.name(), fault.resizes_to(), after)
    };
    let expected = [
        ("resize", Some(6), Some(("lease.expired", 3))),
        ("resize", Some(6), Some(("lease.expired", 4))),
        ("replace-member", None, None),
    ];
    assert_eq!(
        options.plan.iter().map(decode).collect::<Vec<_>>(),
        expected
    );
}

#[test]
fn omitting_a_fault_omits_its_dependents() {
    let text = format!(
        "{VALID}[[fault]]\nid = \"a\"\ndo = \"pause\"\nfrom = \"1s\"\np = 0.5\n\
         [[fault]]\nid = \"b\"\ndo = \"pause\"\nnode = \"a.target\"\nfrom = \"2s\"\n\
         [[fault]]\nid = \"c\"\ndo = \"crash\"\nfrom = \"3s\"\nrepeat = 2\nevery = \"1s\"\n"
    );
    let scenario = parse(&text);
    let names = |seed| {
        let plan = scenario.sample(seed).options.plan;
        let names = plan.iter().map(|fault| fault.id.as_str());
        names.collect::<Vec<_>>().join(" ")
    };
    let all: std::collections::BTreeSet<_> = (0..50).map(names).collect();
    assert_eq!(all, ["a b c c.2", "c c.2"].map(String::from).into());
    assert_eq!(names(3), names(3));
}

#[test]
fn editing_one_key_does_not_change_other_samples() {
    let with = |loss: &str| {
        let text = format!(
            "{VALID}[network]\nloss = {loss}\ndelay = [\"1ms\", \"50ms\"]\n\
             [[fault]]\ndo = \"pause\"\nfrom = [\"1s\", \"9s\"]\n"
        );
        let options = parse(&text).sample(5).options;
        (options.network.delay_ns, options.plan)
    };
    assert_eq!(with("0.1"), with("[0, 0.5]"));
}
