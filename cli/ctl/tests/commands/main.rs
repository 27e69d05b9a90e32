//! Golden tests that run quoratectl against a mock server with canned responses.
//!
//! The expected outputs were captured from etcdctl 3.7.1. In some lease and watch tests, the mock
//! responds with different values than etcd did during the capture, so the expected output has
//! etcdctl's format with the mock's values. A comment marks any output that is specific to
//! quoratectl. The tests of locks, elections and failover use real members.

mod auth;
mod check;
mod completion;
mod concurrency;
mod failover;
mod forward_proxy;
mod health;
mod members;
mod security;
mod server;
mod snapshot;
mod srv;
mod watch;

use std::io::Write;
use std::process::{Child, Command, Stdio};

use expect_test::{Expect, expect};
use quorate_testkit::{Process, assert_contains};

/// Runs quoratectl against a new mock server, with the given stdin and environment variables.
/// Returns a transcript of its stdout, stderr and exit code, and the requests that the server
/// recorded.
fn run_with(arguments: &[&str], input: &[u8], variables: &[(&str, &str)]) -> (String, Vec<String>) {
    let (address, requests) = server::start();
    let text = run_at(&address.to_string(), arguments, input, variables);
    (text, requests.all())
}

/// Runs quoratectl against `endpoint` and returns a transcript of its stdout, stderr and exit code.
fn run_at(endpoint: &str, arguments: &[&str], input: &[u8], variables: &[(&str, &str)]) -> String {
    let mut child = spawn_ctl(endpoint, arguments, variables);
    // Ignore a broken pipe: a command that does not read stdin may already have exited.
    let _ = child.stdin.take().unwrap().write_all(input);
    wait_for_transcript(child)
}

/// Starts a long-running quoratectl, which is killed on drop.
fn background(endpoint: &str, arguments: &[&str]) -> Process {
    Process::spawn(&mut ctl_command(endpoint, arguments))
}

fn ctl_command(endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quoratectl"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCDCTL_") {
            command.env_remove(name);
        }
    }
    command.args(["--endpoints", endpoint]).args(arguments);
    command
}

fn spawn_ctl(endpoint: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Child {
    ctl_command(endpoint, arguments)
        .envs(variables.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Waits for the child to exit and returns a transcript: stdout, then stderr lines prefixed with
/// `2> `, then the exit code.
fn wait_for_transcript(child: Child) -> String {
    let output = child.wait_with_output().unwrap();
    let mut text = String::from_utf8(output.stdout).unwrap();
    for line in String::from_utf8(output.stderr).unwrap().lines() {
        // Mask log timestamps, which differ between runs.
        let line = match line.split_once("\"ts\":\"") {
            Some((head, tail)) => format!("{head}\"ts\":\"T{}", &tail[27..]),
            None => line.to_string(),
        };
        text += &format!("2> {line}\n");
    }
    text += &format!("exit {}\n", output.status.code().unwrap());
    text
}

/// Like [`run_with`], without stdin or environment variables. `command_line` is split at every
/// space, so two consecutive spaces produce an empty argument.
fn run(command_line: &str) -> (String, Vec<String>) {
    let arguments: Vec<_> = command_line.split(' ').collect();
    run_with(&arguments, b"", &[])
}

/// Checks a transcript of commands and their expected results. Each line that starts with `$` holds
/// arguments for quoratectl, which is run against a new mock server. The command's output and exit
/// code must match the lines that follow.
fn check(transcript: Expect) {
    let lines = transcript.data().lines();
    let commands = lines.filter_map(|line| line.trim_start().strip_prefix("$ "));
    let actual = commands.map(|command| format!("$ {command}\n{}", run(command).0));
    transcript.assert_eq(&actual.collect::<String>());
}

#[test]
fn put_prints_the_previous_key_in_every_format() {
    check(expect![[r#"
        $ put a 2
        OK
        exit 0
        $ put a 2 --prev-kv
        OK
        a
        2
        exit 0
        $ put a 2 --prev-kv -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":4,"raft_term":2},"prev_kv":{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2,"value":"Mg=="}}
        exit 0
        $ put a 2 --prev-kv -w fields
        "ClusterID" : 10144879847569953045
        "MemberID" : 12428976124636271536
        "Revision" : 4
        "RaftTerm" : 2
        "PrevKey" : "a"
        "PrevCreateRevision" : 2
        "PrevModRevision" : 3
        "PrevVersion" : 2
        "PrevValue" : "2"
        "PrevLease" : 0
        exit 0
        $ put a 3 -w table
        2> Error: table not supported as output format
        exit 4
    "#]]);
}

#[test]
fn get_prints_every_format() {
    check(expect![[r#"
        $ get a
        a
        3
        exit 0
        $ get a --hex
        \x61
        \x33
        exit 0
        $ get a --print-value-only
        3
        exit 0
        $ get a -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":6,"raft_term":2},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":6,"version":5,"value":"Mw=="}],"count":1}
        exit 0
        $ get zz -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":6,"raft_term":2}}
        exit 0
        $ get a -w fields --hex
        "ClusterID" : 8cc9da78b36d1115
        "MemberID" : ac7c97ef0ec193b0
        "Revision" : 6
        "RaftTerm" : 2
        "Key" : "a"
        "CreateRevision" : 2
        "ModRevision" : 6
        "Version" : 5
        "Value" : "3"
        "Lease" : 0000000000000000
        "More" : false
        "Count" : 1
        exit 0
    "#]]);
}

#[test]
fn invalid_arguments_match_etcdctl_errors_and_exit_codes() {
    check(expect![[r#"
        $ get
        2> Error: get command needs one argument as key and an optional argument as range_end
        exit 128
        $ get a b --prefix
        2> Error: too many arguments, only accept one argument when `--prefix` or `--from-key` is set
        exit 128
        $ get a --count-only
        2> Error: --count-only is only for `--write-out=fields`
        exit 128
        $ get a --order foo
        2> Error: bad sort order foo
        exit 4
        $ get a -w foo
        2> Error: unsupported output format
        exit 4
        $ get a --min-mod-rev 4 --max-mod-rev 3
        2> Error: getMinModRev(=4) > getMaxModRev(=3)
        exit 4
        $ get --rev 1000 a
        2> Error: etcdserver: mvcc: required revision is a future revision
        exit 1
        $ put a 1 --lease zz
        2> Error: bad lease ID (strconv.ParseInt: parsing "zz": invalid syntax), expecting ID in Hex
        exit 128
        $ put x
        2> Error: put command needs 1 argument and input from stdin or 2 arguments
        exit 128
        $ nosuch
        2> Error: unknown command "nosuch" for "quoratectl"
        2> Run 'quoratectl --help' for usage.
        exit 1
        $ get a --foo
        2> Error: unknown flag: --foo
        exit 1
    "#]]);
}

#[test]
fn empty_file_name_is_rejected() {
    check(expect![[r#"
        $ --cert= get a
        2> Error: empty string is passed to --cert option
        exit 128
    "#]]);
}

#[test]
fn flags_of_a_command_may_precede_it() {
    let requests = |line: &str| run_with(&Vec::from_iter(line.split(' ')), b"", &[]).1;
    assert_eq!(
        requests("--consistency s --prefix=true get a"),
        requests("get a --consistency s --prefix")
    );
}

#[test]
fn requests_match_etcdctl() {
    let request_for = |arguments: &[&str]| run_with(arguments, b"", &[]).1.join("");
    let range = request_for(&["get", "", "--prefix", "--order=ascend", "--limit", "0x2"]);
    assert_contains(&range, r#"key: b"\0", range_end: b"\0", limit: 2"#);
    assert_contains(&range, "sort_order: None");
    let range = run("ge a --from-key --consistency=s --sort-by Version")
        .1
        .join("");
    assert_contains(&range, r#"key: b"a", range_end: b"\0""#);
    assert_contains(&range, "sort_target: Version, serializable: true");
    let put = request_for(&["put", "--lease", "ff", "--", "k", "-5"]);
    assert_contains(&put, r#"key: b"k", value: b"-5", lease: 255"#);
    let put = run_with(&["put", "k"], b"line\n", &[]).1.join("");
    assert_contains(&put, r#"value: b"line\n""#);
    let delete = request_for(&["del", "a", "b", "--range"]);
    assert_contains(&delete, r#"key: b"a", range_end: b"b""#);
}

#[test]
fn environment_variables_set_flags_and_conflict_with_explicit_ones() {
    let run = |arguments: &[&str], name, value| run_with(arguments, b"", &[(name, value)]).0;
    expect![[r#"
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":6,"raft_term":2}}
        exit 0
    "#]]
    .assert_eq(&run(&["get", "zz"], "ETCDCTL_WRITE_OUT", "json"));
    expect![[r#"
        exit 0
    "#]]
    .assert_eq(&run(&["get", "zz"], "ETCDCTL_DIAL_TIMEOUT", "foo"));
    // etcdctl's log line also has a `caller` field and a stack trace. quoratectl omits both.
    expect![[r#"
        2> {"level":"fatal","ts":"T","msg":"conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))","environment-variable":"ETCDCTL_WRITE_OUT"}
        exit 1
    "#]]
    .assert_eq(&run(&["get", "zz", "-w", "json"], "ETCDCTL_WRITE_OUT", "json"));
    expect![[r#"
        2> {"level":"warn","ts":"T","msg":"unrecognized environment variable","environment-variable":"ETCDCTL_API=3"}
        exit 0
    "#]]
    .assert_eq(&run(&["get", "zz"], "ETCDCTL_API", "3"));
}

#[test]
fn txn_reads_three_blocks() {
    let input = b"mod(\"a\") > \"0\"\n\nget a\nput a \"x y\"\n\nput b 1\n\n";
    let (text, requests) = run_with(&["txn", "-w", "json"], input, &[]);
    expect![[r#"
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":12,"raft_term":2},"responses":[{"Response":{"response_put":{"header":{"revision":12}}}}]}
        exit 0
    "#]]
    .assert_eq(&text);
    assert!(requests[0].contains(r#"value: b"x y""#), "{requests:?}");
    expect![[r#"
        compares:
        success requests (get, put, del):
        failure requests (get, put, del):
        FAILURE

        OK
        exit 0
    "#]]
    .assert_eq(&run_with(&["txn", "-i"], b"\n\n\n", &[]).0);
    expect![[r#"
        2> Error: EOF
        exit 3
    "#]]
    .assert_eq(&run_with(&["txn"], b"\n", &[]).0);
    expect![[r#"
        2> Error: malformed comparison: mod("a") > 0; got mod("a") > ""
        exit 3
    "#]]
    .assert_eq(&run_with(&["txn"], b"mod(\"a\") > 0\n\n\n\n", &[]).0);
}

#[test]
fn txn_accepts_the_keyword_form() {
    let keyword_form = "if\n\nkey \"foo\" = \"bar\"\nmod(\"foo\") > \"0\"\n\nthen\n\nput \"status\" \"updated\"\n\nelse\n\n\
                 put \"status\" \"failed\"\n\nend\n";
    let blocks = b"val(\"foo\") = \"bar\"\nmod(\"foo\") > \"0\"\n\nput status updated\n\nput status failed\n\n";
    let (text, requests) = run_with(&["txn"], keyword_form.as_bytes(), &[]);
    assert_eq!((text, requests), run_with(&["txn"], blocks, &[]));
    let help = run_at("127.0.0.1:1", &["txn", "--help"], b"", &[]);
    let help = help.split_once("  if\n").unwrap().1;
    let example = format!("if\n{}", help.split_once("exit").unwrap().0);
    let (text, _) = run_with(&["txn"], example.as_bytes(), &[]);
    assert!(text.starts_with("FAILURE\n"), "{text}");
    let (_, requests) = run_with(&["txn"], b"if\nthen\nget a\nend\n", &[]);
    assert!(requests[0].contains("failure: []"), "{requests:?}");
    for (input, expected) in [
        ("if\nthen\nget a\n", "EOF"),
        ("if\nelse\n", "malformed comparison: else"),
        (
            "if\nkey \"foo\" = bar\n",
            "malformed comparison: key \"foo\" = bar; got value(\"foo\") = \"\"",
        ),
        (
            "if\nkey foo = \"bar\"\n",
            "malformed comparison: key foo = \"bar\"",
        ),
        ("if\nthen\nthen\n", "invalid txn compare request: then"),
    ] {
        let (text, _) = run_with(&["txn"], input.as_bytes(), &[]);
        assert_eq!(text, format!("2> Error: {expected}\nexit 3\n"));
    }
}

#[test]
fn compaction_prints_the_same_in_every_format() {
    check(expect![[r#"
        $ compaction 2 -w json
        compacted revision 2
        exit 0
        $ compaction x
        2> Error: strconv.ParseInt: parsing "x": invalid syntax
        exit 1
    "#]]);
}

#[test]
fn leases_are_printed_in_every_format() {
    check(expect![[r#"
        $ lease grant 100
        lease 13b0a20747dbb337 granted with TTL(100s)
        exit 0
        $ lease grant 100 -w json
        {"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":11,"raft_term":2,"ID":1418812034775757623,"TTL":100,"Error":""}
        exit 0
        $ lease list
        found 2 leases
        13b0a20747dbb31f
        13b0a20747dbb32b
        exit 0
        $ lease list -w json
        {"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":10,"raft_term":2,"leases":[{"id":1418812034775757599},{"id":1418812034775757611}]}
        exit 0
        $ lease timetolive --keys 13b0a20747dbb35b
        lease 13b0a20747dbb35b granted with TTL(100s), remaining(99s), attached keys([ll ll2])
        exit 0
        $ lease timetolive 99
        lease 0000000000000099 already expired
        exit 0
        $ lease timetolive --keys 13b0a20747dbb35b -w fields
        "ClusterID" : 10144879847569953045
        "MemberID" : 12428976124636271536
        "Revision" : 16
        "RaftTerm" : 2
        "ID" : 1418812034775757659
        "TTL" : 99
        "GrantedTTL" : 100
        "Key" : "ll"
        "Key" : "ll2"
        exit 0
    "#]]);
}

#[test]
fn missing_lease_gives_each_command_its_own_exit_code() {
    check(expect![[r#"
        $ lease revoke 99
        2> Error: failed to revoke lease (etcdserver: requested lease not found)
        exit 1
        $ lease keep-alive --once 99
        2> Error: etcdserver: requested lease not found
        exit 2
        $ lease keep-alive 13b0a20747dbb35b
        lease 13b0a20747dbb35b expired or revoked.
        exit 0
        $ lease grant 99999999999999999999
        2> Error: bad TTL (strconv.ParseInt: parsing "99999999999999999999": value out of range)
        exit 128
    "#]]);
}

#[test]
fn version_prints_the_compatible_etcdctl_version() {
    check(expect![[r#"
        $ version -w json
        etcdctl version: 3.7.5
        API version: 3.7
        exit 0
    "#]]);
}
