//! Tests of the `auth`, `user` and `role` commands.

use expect_test::expect;

use super::{check, run, run_with};

#[test]
fn a_role_shows_its_permissions_in_every_format() {
    check(expect![[r#"
        $ role get r
        Role r
        KV Read:
        	[a, z)
        	[f, <open ended>
        	k
        KV Write:
        	[a, z)
        	[f, <open ended>
        	[p, q) (prefix p)
        exit 0
        $ role get r -w fields
        "ClusterID" : 10144879847569953045
        "MemberID" : 12428976124636271536
        "Revision" : 1
        "RaftTerm" : 2
        "PermType" :  READWRITE
        "Key" : "a"
        "RangeEnd" : "z"
        "PermType" :  READWRITE
        "Key" : "f"
        "RangeEnd" : "\x00"
        "PermType" :  READ
        "Key" : "k"
        "RangeEnd" : ""
        "PermType" :  WRITE
        "Key" : "p"
        "RangeEnd" : "q"
        exit 0
        $ role get r -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":1,"raft_term":2},"perm":[{"permType":2,"key":"YQ==","range_end":"eg=="},{"permType":2,"key":"Zg==","range_end":"AA=="},{"key":"aw=="},{"permType":1,"key":"cA==","range_end":"cQ=="}]}
        exit 0
        $ role get r -w table
        2> Error: table not supported as output format
        exit 4
        $ role get nope
        2> Error: etcdserver: role name not found
        exit 1
        $ role list
        r
        r2
        exit 0
        $ role list -w fields
        "ClusterID" : 10144879847569953045
        "MemberID" : 12428976124636271536
        "Revision" : 1
        "RaftTerm" : 2
        "Roles" : "r" "r2"
        exit 0
    "#]]);
}

#[test]
fn a_user_is_shown_with_its_roles() {
    check(expect![[r#"
        $ user get a
        User: a
        Roles: r r2
        exit 0
        $ user get a -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":1,"raft_term":2},"roles":["r","r2"]}
        exit 0
        $ user get a -w fields
        2> Error: fields not supported as output format
        exit 4
        $ user get a --detail
        User: a

        Role r
        KV Read:
        	[a, z)
        	[f, <open ended>
        	k
        KV Write:
        	[a, z)
        	[f, <open ended>
        	[p, q) (prefix p)

        Role r2
        KV Read:
        KV Write:
        exit 0
        $ user list
        a
        n
        exit 0
        $ auth status
        Authentication Status: true
        AuthRevision: 29
        exit 0
        $ auth status -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":1,"raft_term":2},"enabled":true,"authRevision":29}
        exit 0
    "#]]);
}

#[test]
fn user_and_role_changes_print_confirmations() {
    check(expect![[r#"
        $ user add b:p
        User b created
        exit 0
        $ user add b --no-password -w json
        {"header":{"cluster_id":10144879847569953045,"member_id":12428976124636271536,"revision":1,"raft_term":2}}
        exit 0
        $ user delete b
        User b deleted
        exit 0
        $ user grant-role a r
        Role r is granted to user a
        exit 0
        $ user revoke-role a r -w fields
        "ClusterID" : 10144879847569953045
        "MemberID" : 12428976124636271536
        "Revision" : 1
        "RaftTerm" : 2
        exit 0
        $ role add r
        Role r created
        exit 0
        $ role delete r
        Role r deleted
        exit 0
        $ role grant-permission r read k
        Role r updated
        exit 0
        $ role revoke-permission r k
        Permission of key k is revoked from role r
        exit 0
        $ role revoke-permission r p --prefix
        Permission of range [p, q) is revoked from role r
        exit 0
        $ role revoke-permission r f --from-key
        Permission of range [f, <open ended> is revoked from role r
        exit 0
        $ auth disable
        Authentication Disabled
        exit 0
    "#]]);
}

#[test]
fn invalid_user_and_role_arguments_are_rejected() {
    check(expect![[r#"
        $ user add
        2> Error: user add command requires user name as its argument
        exit 128
        $ user add :x
        2> Error: empty user name is not allowed
        exit 128
        $ user grant-role a
        2> Error: user grant command requires user name and role name as its argument
        exit 128
        $ user revoke-role a
        2> Error: user revoke-role requires user name and role name as its argument
        exit 128
        $ role grant-permission r read
        2> Error: role grant command requires role name, permission type, and key [endkey] as its argument
        exit 128
        $ role grant-permission r foo a
        2> Error: invalid permission type: foo
        exit 128
        $ role grant-permission r read a b --prefix
        2> Error: unexpected endkey argument with --prefix flag
        exit 128
        $ role grant-permission r read a --prefix --from-key
        2> Error: --from-key and --prefix flags are mutually exclusive
        exit 128
        $ auth enable x
        2> Error: auth enable command does not accept any arguments
        exit 128
    "#]]);
}

#[test]
fn permission_flags_become_key_ranges() {
    let request_for = |command_line| run(command_line).1.join("\n");
    expect![[r#"AuthRoleGrantPermissionRequest { name: "r", perm: Some(Permission { perm_type: Readwrite, key: b"p", range_end: b"q" }) }"#]].assert_eq(&request_for("role grant-permission r readwrite p --prefix"));
    expect![[r#"AuthRoleGrantPermissionRequest { name: "r", perm: Some(Permission { perm_type: Write, key: b"\0", range_end: b"\0" }) }"#]].assert_eq(&request_for("role grant-permission r WRITE  --from-key"));
    expect![[r#"AuthRoleRevokePermissionRequest { role: "r", key: b"a", range_end: b"z" }"#]]
        .assert_eq(&request_for("role revoke-permission r a z"));
}

#[test]
fn a_password_may_come_from_stdin() {
    let passwd = ["user", "passwd", "a", "--interactive=false"];
    let (text, requests) = run_with(&passwd, b"new one\n", &[]);
    expect![[r#"
        Password updated
        exit 0
    "#]]
    .assert_eq(&text);
    expect![[
        r#"AuthUserChangePasswordRequest { name: "a", password: "new", hashed_password: "" }"#
    ]]
    .assert_eq(&requests.join("\n"));
}

#[test]
fn enabling_auth_gives_root_its_role() {
    let (text, requests) = run("auth enable");
    expect![[r#"
        Authentication Enabled
        exit 0
    "#]]
    .assert_eq(&text);
    expect![[r#"
        AuthEnableRequest
        AuthRoleAddRequest { name: "root" }
        AuthUserGrantRoleRequest { user: "root", role: "root" }
        AuthEnableRequest"#]]
    .assert_eq(&requests.join("\n"));
}

#[tokio::test]
async fn a_piped_password_is_read_from_the_first_line_only() {
    let member = quorate_testkit::Member::single().started();
    let run = |line: &str, input: &str| {
        let arguments = Vec::from_iter(line.split(' '));
        super::run_at(&member.client_address(), &arguments, input.as_bytes(), &[])
    };
    assert!(run("user add root", "se cret\nse cret\n").ends_with("exit 0\n"));
    assert!(run("auth enable", "").ends_with("exit 0\n"));
    let txn = run("--user root txn", "se cret\r\n\nput k value\n\n\n");
    assert_eq!(txn, "Password: \nSUCCESS\n\nOK\nexit 0\n");
    for command in ["add", "passwd"] {
        let line = format!("--user root user {command} u --interactive=false");
        assert!(run(&line, "new\nse cret\n").ends_with("exit 0\n"), "{line}");
    }
    let get = run("--user root get k", "se cret");
    assert_eq!(get, "Password: \nk\nvalue\nexit 0\n");
}

const ROOT_PASSWORD: (&str, &str) = ("ETCDCTL_ROOT_PASSWORD", "se cret");

#[test]
fn auth_init_takes_the_password_from_stdin_the_environment_or_its_flag() {
    for (flags, input, variables) in [
        (&[][..], "se cret", &[][..]),
        (&[], "se cret\r\nse cret\r\n", &[]),
        (&[], "ignored\n", &[ROOT_PASSWORD]),
        (&["--root-password=se cret"], "ignored\n", &[]),
    ] {
        let member = quorate_testkit::Member::single().with_args(&["--bcrypt-cost=4"]);
        let member = member.started();
        let endpoint = member.client_address();
        let arguments = [&["auth", "init"], flags].concat();
        let init = || super::run_at(&endpoint, &arguments, input.as_bytes(), variables);
        assert_eq!(init(), "Authentication Enabled\nexit 0\n");
        assert_eq!(init(), "Authentication is already enabled\nexit 0\n");
        let put = ["--user=root:se cret", "put", "k", "v"];
        assert_eq!(super::run_at(&endpoint, &put, b"", &[]), "OK\nexit 0\n");
    }
}

#[test]
fn auth_init_rejects_a_missing_or_ambiguous_password() {
    let (missing, requests) = run("auth init");
    assert!(requests.is_empty());
    let (ambiguous, _) = run_with(
        &["auth", "init", "--root-password=a"],
        b"",
        &[ROOT_PASSWORD],
    );
    expect![[r#"
        2> Error: the root password is empty; pass it on stdin or in ETCDCTL_ROOT_PASSWORD
        exit 128
        2> Error: both --root-password and ETCDCTL_ROOT_PASSWORD are set; unset one
        exit 128
    "#]]
    .assert_eq(&(missing + &ambiguous));
}

#[test]
fn other_commands_do_not_log_the_root_password_variable() {
    let (text, _) = run_with(&["put", "a", "2"], b"", &[ROOT_PASSWORD]);
    assert_eq!(text, "OK\nexit 0\n");
}
