//! Runs `quoratectl undo` against real members. The tests are in this crate because the command
//! reads backups through `quorateutl`.

mod backups;
mod faults;
mod kubernetes;
mod mistakes;
mod model;
mod plans;
mod snapshots;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::requests::{self, physical_compaction};
use quorate_testkit::{Member, Process, assert_contains, free_address, quorate, wait_until};
use serde_json::{Value, json};

/// Returns a `quoratectl` command for `endpoints`. The arguments are separated by spaces.
pub(crate) fn quoratectl(endpoints: &str, arguments: &str) -> Command {
    let mut command = Command::new(quorate().with_file_name("quoratectl"));
    command.args(["--endpoints", endpoints]);
    // An interrupted run leaves its plan there.
    command.env("TMPDIR", env!("CARGO_TARGET_TMPDIR"));
    command.args(arguments.split(' ')).stdin(Stdio::null());
    command
}

/// Runs `quoratectl`, asserts that it exits with `code`, and returns its stdout and stderr.
#[track_caller]
pub(crate) fn ctl(member: &Member, arguments: &str, code: i32) -> String {
    ctl_at(&member.client_url, arguments, code)
}

#[track_caller]
fn ctl_at(endpoints: &str, arguments: &str, code: i32) -> String {
    let output = quoratectl(endpoints, arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{arguments}: {text}");
    text
}

pub(crate) fn etcd() -> Member {
    let mut member = Member::single();
    member.binary = std::env::var("ETCD").unwrap().into();
    member
}

/// Starts the gRPC proxy of the member's binary, and returns its address.
async fn grpc_proxy(member: &Member) -> (String, Process) {
    let address = free_address();
    let mut command = Command::new(&member.binary);
    command.args(["grpc-proxy", "start", "--listen-addr", &address]);
    // etcd 3.5's proxy dials its advertised address, and exits if that fails.
    command.args(["--advertise-client-url", &address]);
    let proxy = Process::spawn(command.args(["--endpoints", &member.client_address()]));
    let is_serving = || {
        quoratectl(&address, "get any")
            .output()
            .unwrap()
            .status
            .success()
    };
    wait_until("the proxy", async || is_serving()).await;
    (address, proxy)
}

/// Adds a user, and returns the flag that logs in as that user.
pub(crate) fn add_user(member: &Member, name: &str, role: &str) -> String {
    ctl(member, &format!("user add {name}:secret"), 0);
    ctl(member, &format!("user grant-role {name} {role}"), 0);
    format!("--user {name}:secret")
}

/// An `undo` that has shown its plan, and waits for confirmation.
struct Prompt {
    process: Child,
    stdout: BufReader<ChildStdout>,
}

impl Prompt {
    fn new(endpoints: &str, arguments: &str) -> Self {
        Self::of(quoratectl(endpoints, arguments))
    }

    fn of(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(process.stdout.take().unwrap());
        let mut lines = stdout.by_ref().lines().map(Result::unwrap);
        if !lines.any(|line| line.starts_with("Keys to write")) {
            panic!("no plan: {:?}", process.wait_with_output());
        }
        Self { process, stdout }
    }

    /// Types `reply`, asserts that the command exits with `code`, and returns its further output.
    #[track_caller]
    fn reply(mut self, reply: &str, code: i32) -> String {
        writeln!(self.process.stdin.take().unwrap(), "{reply}").unwrap();
        let mut text = String::new();
        self.stdout.read_to_string(&mut text).unwrap();
        let output = self.process.wait_with_output().unwrap();
        text += &String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{text}");
        text
    }
}

/// Returns the file of the `undo --plan` command that `output` suggests.
fn saved_plan(output: &str) -> &str {
    let command = output.split_once("undo --plan ").unwrap().1;
    command.split_once('`').unwrap().0
}

/// Writes the keys `PREFIX00000` and up, and returns the last revision.
pub(crate) async fn fill(member: &Member, prefix: &str, count: usize) -> i64 {
    let put = |number| Request::RequestPut(requests::put(&format!("{prefix}{number:05}"), "v"));
    for first in (0..count).step_by(100) {
        let puts = (first..count.min(first + 100)).map(put);
        member.kv().txn(requests::txn(puts)).await.unwrap();
    }
    revision(member).await
}

pub(crate) async fn put_with_lease(member: &Member, key: &str, lease: i64) {
    member.grant_lease(lease).await;
    let request = pb::PutRequest {
        lease,
        ..requests::put(key, "leased")
    };
    member.kv().put(request).await.unwrap();
}

pub(crate) async fn revision(member: &Member) -> i64 {
    let response = member.range(requests::get("any")).await;
    response.header.unwrap().revision
}

pub(crate) async fn compact(member: &Member) {
    let request = physical_compaction(member.put("compacted", "").await);
    member.kv().compact(request).await.unwrap();
}

/// Returns the value and lease of each key under `/`.
async fn state(member: &Member) -> BTreeMap<String, (String, i64)> {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let kvs = member
        .range(requests::range("/", "0"))
        .await
        .kvs
        .into_iter();
    kvs.map(|kv| (text(&kv.key), (text(&kv.value), kv.lease)))
        .collect()
}

async fn check_default_and_full_undo(member: &Member) {
    fill(member, "/app/", 300).await;
    put_with_lease(member, "/app/leased", 7).await;
    member.put("/app/modified", "old").await;
    let good = member.put("/other", "outside").await;
    let mut expected = state(member).await;
    ctl(member, "del /app/0 --prefix", 0);
    ctl(member, "del /app/leased", 0);
    ctl(member, "del /other", 0);
    member.put("/app/modified", "new").await;
    let broken = member.put("/app/new", "new").await;
    expected.remove("/other");

    let undo = format!("undo /app/ --prefix --rev {good} --unchanged-since {broken} --with-leases");
    let plan = ctl(member, &format!("{undo} --dry-run --yes"), 0);
    assert_contains(&plan, "Restore deleted keys: 300\n  /app/00000\n");
    assert_contains(&plan, "  /app/00009\n  and 290 more");
    assert_contains(
        &plan,
        "elections: 1\n  /app/leased (lease 0000000000000007)\n",
    );
    assert_contains(&plan, "(--overwrite reverts): 1\n  /app/modified\n");
    assert_contains(&plan, "(--delete-new deletes): 1\n  /app/new\n");
    assert_contains(&ctl(member, &format!("{undo} --list"), 1), "/app/00299");
    Prompt::new(&member.client_url, &undo).reply("y", 1);
    assert_eq!(revision(member).await, broken, "nothing was confirmed");

    let mut watch = requests::open_watch(member.channel(), "/app/00299", broken + 1).await;
    assert!(watch.message().await.unwrap().unwrap().created);
    let output = Prompt::new(&member.client_url, &undo).reply("yes", 0);
    assert_contains(&output, "Wrote 301 of 301 keys.");
    // Kubernetes informers can miss keys that share a revision.
    assert_eq!(revision(member).await, broken + 301);
    let events = watch.message().await.unwrap().unwrap().events;
    assert_eq!(events[0].kv.as_ref().unwrap().value, "v");
    let mut kept = expected.clone();
    kept.extend(["/app/modified", "/app/new"].map(|key| (key.into(), ("new".into(), 0))));
    assert_eq!(state(member).await, kept);

    let everything = format!("{undo} --overwrite --delete-new --yes");
    assert_contains(&ctl(member, &everything, 0), "Wrote 2 of 2 keys.");
    assert_eq!(state(member).await, expected);
    assert_contains(&ctl(member, &everything, 0), "Nothing to write");
}

async fn check_changes_after_the_plan(member: &Member) {
    for name in ["kept", "recreated", "twice", "modified", "same"] {
        member.put(&format!("/race/{name}"), "old").await;
    }
    put_with_lease(member, "/race/leased", 8).await;
    let good = revision(member).await;
    ctl(member, "del /race/ --prefix", 0);
    member.put("/race/modified", "wrong").await;
    member.put("/race/new", "wrong").await;

    let undo = format!("undo /race/ --prefix --rev {good} --overwrite --delete-new");
    let undo = format!("{undo} --with-leases --make-permanent");
    let prompt = Prompt::new(&member.client_url, &undo);
    for name in ["recreated", "twice", "modified", "new"] {
        member.put(&format!("/race/{name}"), "later").await;
    }
    member.put("/race/same", "old").await;
    ctl(member, "del /race/twice", 0);
    ctl(member, "lease revoke 8", 0);
    compact(member).await;
    let output = prompt.reply("yes", 1);
    for name in ["recreated", "twice", "modified", "new"] {
        assert_contains(&output, &format!("changed after the plan: /race/{name}\n"));
    }
    assert_contains(
        &output,
        "without it): /race/leased (lease 0000000000000008)",
    );
    assert_contains(&output, "Wrote 2 of 7 keys.");
    let values = ctl(member, "get /race/ --prefix", 0).replace('\n', " ");
    let expected = "/race/kept old /race/modified later /race/new later /race/recreated later \
                    /race/same old ";
    assert_eq!(values, expected);
    assert_contains(&ctl(member, &undo, 1), "compacted; pass --backup");
}

async fn check_gone_leases(member: &Member) {
    put_with_lease(member, "/lock", 9).await;
    let undo = format!("undo /lock --rev {} --yes", revision(member).await);
    ctl(member, "lease revoke 9", 0);
    assert_contains(&ctl(member, &undo, 0), "  /lock (lease 0000000000000009)");
    assert!(!member.has_key("/lock").await);
    let undo = format!("{undo} --make-permanent --overwrite");
    ctl(member, &undo, 0);
    assert_eq!(state(member).await["/lock"], ("leased".into(), 0));
    assert_contains(&ctl(member, &undo, 0), "no key differs");
}

async fn check_locks(member: &Member) {
    put_with_lease(member, "/locks/released", 10).await;
    let good = member.put("/locks/taken-over", "old").await;
    ctl(member, "del /locks/ --prefix", 0);
    put_with_lease(member, "/locks/held", 11).await;
    put_with_lease(member, "/locks/taken-over", 12).await;
    let before = state(member).await;
    let undo = format!("undo /locks/ --prefix --rev {good} --overwrite --delete-new --yes");
    assert_contains(&ctl(member, &undo, 0), "(--with-leases writes): 3\n");
    assert_eq!(state(member).await, before);

    ctl(member, &format!("{undo} --with-leases"), 0);
    let after = state(member).await;
    assert_eq!(after["/locks/released"], ("leased".into(), 10));
    assert_eq!(after["/locks/taken-over"], ("old".into(), 0));
    assert!(!after.contains_key("/locks/held"));
}

/// The flags of a member for [`check_request_limits`].
const LOW_LIMITS: [&str; 2] = ["--max-txn-ops=1", "--max-request-bytes=20000"];

async fn check_request_limits(member: &Member) {
    for number in 0..30 {
        member
            .put(&format!("/{number}"), "x".repeat(number * 600))
            .await;
    }
    // A put of this key fits, but a transaction has the key twice.
    let long_key = format!("/{}", "1".repeat(1000));
    let good = member.put(&long_key, "x".repeat(18_500)).await;
    let mut expected = state(member).await;
    expected.remove(&long_key);
    ctl(member, "del / --prefix", 0);
    let output = ctl(member, &format!("undo / --prefix --rev {good} --yes"), 1);
    assert_contains(&output, &format!("on the members): {long_key}\n"));
    assert_contains(&output, "Wrote 30 of 31 keys.");
    std::fs::remove_file(saved_plan(&output)).unwrap();
    assert_eq!(state(member).await, expected);
}

#[tokio::test]
async fn only_deleted_keys_return_by_default_and_only_when_confirmed() {
    check_default_and_full_undo(&Member::single().started()).await;
}

#[tokio::test]
async fn keys_that_change_after_the_plan_are_left_alone() {
    check_changes_after_the_plan(&Member::single().started()).await;
}

#[tokio::test]
async fn a_key_whose_lease_is_gone_returns_only_on_request() {
    check_gone_leases(&Member::single().started()).await;
}

#[tokio::test]
async fn a_key_with_a_lease_is_written_only_on_request() {
    check_locks(&Member::single().started()).await;
}

#[tokio::test]
async fn only_a_key_beyond_the_request_limit_is_skipped() {
    check_request_limits(&Member::single().with_args(&LOW_LIMITS).started()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn undo_works_on_etcd() {
    let member = etcd().started();
    check_default_and_full_undo(&member).await;
    check_changes_after_the_plan(&member).await;
    check_gone_leases(&member).await;
    check_locks(&member).await;
    mistakes::check_later_deletion(&member).await;
    faults::check_resume_after_denial(&member).await;
    check_request_limits(&etcd().with_args(&LOW_LIMITS).started()).await;
}

#[tokio::test]
async fn patterns_select_keys_across_several_listings() {
    let member = &Member::single().started();
    let good = fill(member, "/", 10_050).await;
    ctl(member, "del /0000 --prefix", 0);
    ctl(member, "del /09990 /10010", 0);
    let (end, patterns) = (good + 2, "/*9,*/10000");
    let undo =
        format!("undo / --prefix --rev {good} --unchanged-since {end} --yes --match {patterns}");
    let expected = "keys: 4\n  /00009\n  /09999\n  /10000\n  /10009\n  Revision";
    assert_contains(&ctl(member, &undo, 0), expected);
    assert_eq!(state(member).await.len(), 10_050 - 30 + 4);
}

#[tokio::test]
async fn a_kubernetes_namespace_returns_without_a_resource_of_the_same_name() {
    let member = &Member::single().started();
    member.put("/registry/namespaces/jobs", "").await;
    member.put("/registry/pods/jobs/web", "").await;
    let expected = state(member).await;
    let good = member.put("/registry/jobs/blog/nightly", "").await;
    ctl(member, "del / --prefix", 0);
    let selection = "/registry/ --prefix --kubernetes-namespace jobs";
    assert!(!ctl(member, &format!("history {selection}"), 0).contains("nightly"));
    ctl(member, &format!("undo {selection} --rev {good} --yes"), 0);
    assert_eq!(state(member).await, expected);
}

#[tokio::test]
async fn a_namespace_returns_under_a_nested_prefix_and_a_wrong_prefix_fails() {
    let member = &Member::single().started();
    member.put("/registry/blue/namespaces/shop", "").await;
    let good = member.put("/registry/blue/pods/shop/web", "").await;
    let expected = state(member).await;
    ctl(member, "del / --prefix", 0);
    let flags = format!("--prefix --kubernetes-namespace shop --rev {good} --yes");
    let output = ctl(member, &format!("undo /registry/ {flags}"), 1);
    assert_contains(&output, "pass the API server's --etcd-prefix");
    ctl(member, &format!("undo /registry/blue {flags}"), 0);
    assert_eq!(state(member).await, expected);
    let output = ctl(member, &format!("undo /registry/blue {flags}"), 0);
    assert_contains(&output, "no key differs");
}

#[tokio::test]
async fn a_namespace_is_selected_under_the_prefix_of_a_custom_resource() {
    let (member, prefix) = (&Member::single().started(), "/registry/example.com/queues/");
    member.put(&format!("{prefix}shop/a"), "").await;
    let expected = state(member).await;
    let good = member.put(&format!("{prefix}blog/shop"), "").await;
    ctl(member, "del / --prefix", 0);
    let selection = format!("{prefix} --prefix --kubernetes-namespace shop");
    assert_contains(&ctl(member, &format!("history {selection}"), 0), "shop/a");
    ctl(member, &format!("undo {selection} --rev {good} --yes"), 0);
    assert_eq!(state(member).await, expected);
}

#[tokio::test]
async fn keys_are_escaped_in_text_and_exact_in_json() {
    let member = &Member::single().started();
    let request = pb::PutRequest {
        key: b"/\x1b[2J\xff"[..].into(),
        ..requests::put("", "secret")
    };
    member.kv().put(request).await.unwrap();
    let expected = state(member).await;
    ctl(member, "del / --prefix", 0);
    let plan = ctl(member, "undo / --prefix --rev 2 --dry-run", 0);
    assert_contains(&plan, r#"  "/\x1b[2J\xff""#);
    let output = ctl(member, "undo / --prefix --rev 2 --yes -w json", 0);
    let lines = output.lines().map(|it| serde_json::from_str(it).unwrap());
    assert_eq!(
        Value::Array(lines.collect()),
        json!([
            {"type": "plan", "revision": 2, "source": "cluster", "unchangedSince": 3,
                "counts": {"restore": 1}, "bytes": 76},
            {"type": "planned", "action": "restore", "key": "LxtbMkr/", "deletedAt": 3},
            {"type": "result", "planned": 1, "written": 1, "skipped": 0},
        ])
    );
    assert_eq!(state(member).await, expected);
}

#[test]
fn invalid_arguments_are_rejected() {
    let member = &Member::single().started();
    for (arguments, code, message) in [
        ("--rev 1", 128, "one argument"),
        ("a", 128, "either --rev or --time"),
        ("a --rev 0", 128, "at least 1"),
        ("a --rev 1 --match a", 128, "requires --prefix"),
        ("a --time 2026-01-01T00:00:00Z", 128, "requires --backup"),
        ("a --rev 1 --backup-cluster 1", 128, "require --backup"),
        ("a --time noon --backup x", 1, "not a valid timestamp"),
        ("a --rev 9", 1, "revision 9 is in the future"),
        ("a --rev 1 --unchanged-since 9", 1, "in the future"),
        ("a --backup missing.db", 128, "no such file"),
        (
            "a --rev 1 --kubernetes-namespace a",
            128,
            "requires --prefix",
        ),
        ("a --plan x", 128, "takes no key"),
        ("--plan missing", 1, "cannot read the plan missing"),
        (
            "--plan Cargo.toml",
            1,
            "not from this version's --save-plan",
        ),
        ("a --rev 1 --save-plan Cargo.toml", 128, "the file exists"),
        ("a --rev 1 --save-plan x --yes", 128, "omit --yes"),
        ("a --rev 1 --restore-again", 128, "requires --plan"),
        ("a --rev 1 -w table", 4, "only simple or json"),
    ] {
        assert_contains(&ctl(member, &format!("undo {arguments}"), code), message);
    }
}
