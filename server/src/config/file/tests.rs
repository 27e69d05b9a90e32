//! Tests of the configuration file parser, including its compatibility with etcd's YAML handling.

use super::super::checks::Origin;
use super::super::flags::FLAGS;
use super::super::testing::{outcome, rejection};
use super::super::{Config, NoticeLevel, texts};
use super::*;

fn config(text: &str) -> Result<Config, ConfigError> {
    Config::new(&parse(text, &mut Vec::new())?, Origin::File, || None)
}

fn error(text: &str) -> String {
    config(text).unwrap_err().0
}

#[test]
fn yaml_and_json_are_equivalent() {
    let yaml = "
# a member
name: 'm1'
data-dir: d
wal-dir:
heartbeat-interval: 50
election-timeout: 500
listen-client-urls: http://10.0.0.1:2379,http://127.0.0.1:2379
initial-cluster: \"\"
log-outputs: [stdout, stderr]
pre-vote: off
cors:
client-transport-security:
  cert-file:
  client-cert-auth: false
peer-transport-security:
watch-progress-notify-interval: 60000000000
";
    let json = r#"{"name": "m1", "data-dir": "d", "heartbeat-interval": 50, "election-timeout": 500,
        "listen-client-urls": "http://10.0.0.1:2379,http://127.0.0.1:2379", "initial-cluster": "",
        "log-outputs": ["stdout", "stderr"], "pre-vote": false, "watch-progress-notify-interval": 60000000000}"#;
    for text in [yaml, json] {
        let config = config(text).unwrap();
        assert_eq!(
            (config.name.as_str(), config.election_ticks, config.pre_vote),
            ("m1", 10, false)
        );
        assert_eq!(
            texts(&config.listen_client_urls),
            ["http://10.0.0.1:2379", "http://127.0.0.1:2379"]
        );
        assert_eq!(
            texts(&config.advertise_client_urls),
            ["http://localhost:2379"],
            "a file may set listen URLs without advertise URLs"
        );
        assert_eq!(config.log.outputs.len(), 2);
        assert_eq!(config.cors, ["*"]);
        assert_eq!(config.watch_progress_notify_interval.as_secs(), 60);
        assert_eq!(config.initial_cluster, "");
    }
    assert_eq!(config("").unwrap().name, "default");
    assert_eq!(
        config("name: m1").unwrap().initial_cluster,
        "m1=http://localhost:2380"
    );
}

#[test]
fn type_errors_report_the_key_and_line() {
    for (text, want) in [
        (
            "heartbeat-interval: \"1OO\"",
            "configuration file: heartbeat-interval: expected an integer, found \"1OO\" (line 1)",
        ),
        (
            "name: a\nmax-concurrent-streams: -1",
            "configuration file: max-concurrent-streams: expected a number from 0 to 4294967295, found \"-1\" (line 2)",
        ),
        (
            "quota-backend-bytes: 1.5",
            "configuration file: quota-backend-bytes: expected an integer, found \"1.5\" (line 1)",
        ),
        (
            "name: [a]",
            "configuration file: name: expected a single value (line 1)",
        ),
        (
            "pre-vote: maybe",
            "configuration file: pre-vote: expected true or false, found \"maybe\" (line 1)",
        ),
        (
            "grpc-keepalive-interval: 10x",
            "configuration file: grpc-keepalive-interval: expected a duration such as 10m or an \
             integer number of nanoseconds, found \"10x\" (line 1)",
        ),
        (
            "log-outputs: {a: b}",
            "configuration file: log-outputs: expected a list of strings (line 1)",
        ),
        (
            "\nlisten-peer-urls: foo",
            "unexpected error setting up listen-peer-urls: URL scheme must be http, https, unix, or unixs: foo (line 2)",
        ),
        (
            "initial-cluster-state: foo",
            "unexpected clusterState \"foo\" (line 1)",
        ),
        (
            "peer-transport-security: 5",
            "invalid peer-transport-security: expected a mapping of keys to values (line 1)",
        ),
        (
            "- a",
            "invalid configuration file: expected a mapping of keys to values (line 1)",
        ),
        // The colon is followed by a non-breaking space, as in text copied from a web page. YAML
        // then reads the line as one string, not as a key and a value.
        (
            "name:\u{a0}a",
            "invalid configuration file: expected a mapping of keys to values (line 1)",
        ),
        (
            "discovery-config:\n  token: t",
            "both --discovery-token and --discovery-endpoints must be set",
        ),
    ] {
        assert_eq!(error(text), want, "{text}");
    }
    assert!(error("name: a\n\tb").starts_with("error converting YAML to JSON: yaml: "));
    assert!(error("a:\n\tb: c").ends_with("line 2 is indented with a tab, use spaces"));
    let copied = error("data-dir: d\nname:\u{a0}m1\n");
    assert!(
        copied.ends_with("line 2 contains a non-breaking space, replace it with a normal space"),
        "{copied}"
    );
}

/// Tests that different notations for one value parse to the same result. etcd 3.7.4 rejects some
/// of these notations. For those that etcd accepts, etcd and Quorate read the same value.
#[test]
fn equivalent_notations_parse_to_the_same_value() {
    let quota = |text: &str| {
        config(&format!("quota-backend-bytes: {text}"))
            .unwrap()
            .quota_bytes
    };
    for text in [
        "8589934592",
        "8.589934592e+09",
        "8589934592.0",
        "0x200000000",
        "8_589_934_592",
        "+8589934592\t",
        "'8589934592'",
    ] {
        assert_eq!(quota(text), 8 << 30, "{text}");
    }
    assert_eq!((quota("010"), quota("0o10"), quota("-1")), (8, 8, -1));
    for text in [
        "false",
        "False",
        "FALSE",
        "fAlSe",
        "off",
        "No",
        "n",
        "\"false\"",
        "0",
    ] {
        let config = config(&format!("pre-vote: {text}\t# why")).unwrap();
        assert!(!config.pre_vote, "{text}");
    }
    for text in ["600000000000", "6e+11", "\"600000000000\"", "10m"] {
        let config = config(&format!("grpc-keepalive-interval: {text}")).unwrap();
        let interval = config.grpc_keepalive_interval.unwrap();
        assert_eq!(interval.as_secs(), 600, "{text}");
    }
    for text in ["[stderr, stdout]", "\n- stderr\n- stdout", "stderr,stdout"] {
        let config = config(&format!("log-outputs: {text}")).unwrap();
        assert_eq!(config.log.outputs.len(), 2, "{text}");
    }
    for (text, name) in [
        ("1.10", "1.10"),
        ("010", "010"),
        ("true", "true"),
        ("'~'", "~"),
    ] {
        assert_eq!(config(&format!("name: {text}")).unwrap().name, name);
    }
}

#[test]
fn keys_may_be_repeated_capitalized_or_merged() {
    for text in [
        "name: a\nname: m1\n",
        "Name: m1",
        "{\"name\": \"a\", \"name\": \"m1\"}",
        "x: &common {name: m1}\n<<: *common",
        "name: m1\r\npre-vote: true\r\n",
    ] {
        assert_eq!(config(text).unwrap().name, "m1", "{text}");
    }
    assert_eq!(config("name: a\nname:\n").unwrap().name, "default");
}

#[test]
fn brackets_and_quotes_need_no_indentation() {
    for text in [
        "log-outputs: [\nstderr,\nstdout\n]\nname: m 1",
        "log-outputs: [\n\t\"stderr\", # why\n\t'stdout',\n]\nname: m 1",
        "log-outputs: [stderr,\nstdout]\nname: \"m\n1\"",
        "log-outputs: [stderr, stdout\n]\nname: 'm\n1'",
        "x:\n  y: &a {\nname: m 1,\nlog-outputs: [stderr, stdout]\n}\n<<: *a",
    ] {
        let config = config(text).expect(text);
        assert_eq!(
            (&*config.name, config.log.outputs.len()),
            ("m 1", 2),
            "{text}"
        );
    }
}

#[test]
fn merges_tags_and_documents_are_read_as_by_etcd() {
    for text in [
        "a: &a {name: m1}\nb: &b {name: m2}\n<<: [*a, *b]",
        "a: &a {name: m1}\nb: &b {data-dir: d}\n<<: *a\n<<: *b",
        "name: m2\n<<: {name: m1}",
        "a: &a m2\nb: &a m1\nname: *a",
        "x: [\ny\n]\nname: |\n  m1",
        "x: [\ny\n]\nname: >-\n  m1",
        "name: !!str m1",
        "name: !!binary bTE=",
        "name: \"m1\"# why",
        "%YAML 1.1\n---\nname: m1\n...\n",
        "name: m1\n---\nname: [",
    ] {
        assert_eq!(config(text).expect(text).name, "m1", "{text}");
    }
    assert_eq!(config("<<: {name: a}\nname:").unwrap().name, "default");
    assert_eq!(config("name: !!str null").unwrap().name, "null");
    for number in ["1__000", "1_000.0", ".1e4"] {
        let config = config(&format!("quota-backend-bytes: {number}"));
        assert_eq!(config.expect(number).quota_bytes, 1000);
    }
}

/// etcd rejects these inputs, but they are valid YAML 1.2.
#[test]
fn tabs_that_yaml_1_2_allows_are_accepted() {
    for text in ["\t# why\nname: m1", "name: 'm1'\n\t\n"] {
        assert_eq!(config(text).expect(text).name, "m1");
    }
}

#[test]
fn settings_after_a_misindented_first_line_are_not_dropped_silently() {
    let error = error("  name: m1\ndata-dir: d\n");
    assert!(error.contains("line 2: unexpected text"), "{error}");
}

#[test]
fn recursive_and_deeply_nested_values_are_rejected() {
    assert!(error("a: &a\n  <<: *a").contains("line 2: unknown anchor 'a'"));
    let nested = format!("a: {}{}", "[".repeat(200), "]".repeat(200));
    let aliased = format!("a: &a []\n{}", "a: &a [*a, *a]\n".repeat(200));
    for text in [nested, aliased] {
        assert!(error(&text).contains("nested more than"), "{text}");
    }
}

#[test]
fn truncated_text_and_stray_tags_are_errors() {
    for text in ["a: \"\\", "a: [\n!b,"] {
        assert!(error(text).starts_with("error converting YAML"), "{text}");
    }
}

proptest::proptest! {
    #[test]
    fn no_text_makes_the_parser_panic(text in r#"[-a1é:,\[\]{}&*!|>'"%?#<\\. \t\r\n]{0,24}"#) {
        let _ = parse(&text, &mut Vec::new());
    }
}

/// The etcd configuration file that RKE2 (a Kubernetes distribution) generates has keys from older
/// etcd versions, like those in this test.
#[test]
fn legacy_keys_are_accepted_with_a_warning() {
    let mut notices = Vec::new();
    let text = "experimental-initial-corrupt-check: true\n\
                experimental-watch-progress-notify-interval: 5000000000\n\
                enable-v2: true\n";
    let mut settings = parse(text, &mut notices).unwrap();
    settings.apply_legacy(&mut notices);
    assert!(settings.gates().enabled("InitialCorruptCheck"));
    assert_eq!(
        settings.duration("watch-progress-notify-interval"),
        5_000_000_000
    );
    assert_eq!(notices.len(), 3);
    assert_eq!(notices[0].fields, [("key", "enable-v2".to_owned())]);
}

#[test]
fn byte_order_mark_and_utf_16_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("c.yml");
    let read = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        read(path.to_str().unwrap(), &mut Vec::new())
    };
    let text = "\u{feff}name: m1\r\n";
    let utf16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        assert_eq!(read(bytes).unwrap().text("name"), "m1");
    }
    let error = read(b"data-dir: d\nname: \xe9\n").unwrap_err().0;
    assert!(error.contains("c.yml: line 2: invalid"), "{error}");
}

#[test]
fn every_flag_has_a_key_or_is_known_to_have_none() {
    for (group, keys) in GROUPS {
        for (key, name) in keys {
            assert_eq!(flag_for_key(group, key).unwrap().name, *name);
        }
    }
    let is_current = |flag: &&Flag| flag.section != Section::Obsolete;
    for Flag { name, .. } in FLAGS.iter().filter(is_current) {
        let (nested, flat) = (is_nested(name), flag_for_key("", name).is_some());
        assert!(nested ^ flat ^ NOT_IN_FILES.contains(name), "{name}");
    }
}

/// Returns how a file that sets only the dotted `path` is treated.
fn treatment(path: &str, value: &str) -> &'static str {
    let nest = |inner, key| format!("{{{key}: {inner}}}");
    let text = path.rsplit('.').fold(value.to_owned(), nest);
    let mut notices = Vec::new();
    match (parse(&text, &mut notices), &notices[..]) {
        (Err(error), _) if error.0.contains("is not supported") => "refused",
        // A type error also shows that the key is read.
        (_, []) => "read",
        (_, [notice]) if notice.level == NoticeLevel::Error => "error",
        (_, [_]) => "warning",
        _ => panic!("{path} is reported twice: {notices:?}"),
    }
}

#[test]
fn every_key_of_etcd_is_read_refused_or_reported() {
    let lines = include_str!("etcd-3.7.4-keys.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let (path, expected) = line.split_once(' ').unwrap_or((line, "read"));
        assert_eq!(treatment(path, "1"), expected, "{path}");
    }
    assert_eq!(treatment("PeerTLSInfo.AllowedCN", "''"), "warning");
}

#[test]
fn unknown_keys_are_errors_only_if_they_concern_security() {
    for (path, expected) in [
        ("nosuch", "warning"),
        ("v", "warning"),
        ("socket-options.x", "warning"),
        ("client-transport-security.x", "error"),
        ("peer-transport-security.crl-file", "error"),
        ("discovery-config.client.secure.x", "error"),
        ("client-transport-secrity.cert-file", "error"),
        ("cert-file", "error"),
        ("allowed-cn", "error"),
        ("client-crl-file", "error"),
    ] {
        assert_eq!(treatment(path, "1"), expected, "{path}");
    }
    for flag in FLAGS.iter().filter_map(|it| flag_for_key("", it.name)) {
        assert_eq!(treatment(flag.name, "1"), "read", "{}", flag.name);
    }
}

#[test]
fn a_discarded_security_section_is_an_error() {
    let section = "client-transport-security: {allowed-cn: [a]}";
    for text in [
        format!("{section}\nclient-transport-security: {{cert-file: b}}"),
        format!("name: a\n---\nname: b\n{section}"),
    ] {
        let mut notices = Vec::new();
        parse(&text, &mut notices).unwrap();
        assert!(
            matches!(&notices[..], [it] if it.level == NoticeLevel::Error),
            "{notices:?}"
        );
    }
}

#[test]
fn security_keys_without_a_flag_take_effect() {
    let text = "
client-transport-security: {allowed-cn: [alice], skip-client-san-verification: true}
peer-transport-security: {allowed-cn: [null]}
ClientTLSInfo: {CRLFile: a}
PeerTLSInfo: {CRLFile: b}
discovery-config: {token: t, client: {endpoints: ['http://a:1'], secure: {server-name: c}}}
";
    let config = config(text).unwrap();
    let (client, peer) = (config.client_security.info, config.peer_security.info);
    assert_eq!(client.allowed_cns, ["alice"]);
    assert!(client.skip_client_san_verify);
    assert_eq!(peer.allowed_cns, [""]);
    assert_eq!([client.crl_file, peer.crl_file], ["a", "b"]);
    assert_eq!(config.discovery.unwrap().security.unwrap().server_name, "c");
}

#[test]
fn a_file_replaces_flags_and_variables() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("c.yml");
    std::fs::write(&path, "data-dir: d\n").unwrap();
    let path = path.to_str().unwrap();
    let environment = [("ETCD_NAME", "a"), ("QUORATE_CONFIG_FILE", path)];
    let by_flag = outcome(&format!("--name=b --config-file={path}"), &environment[..1]);
    let by_variable = outcome("--name=b", &environment);
    for outcome in [by_flag, by_variable] {
        let config = outcome.unwrap();
        assert_eq!(config.name, "default");
        assert_eq!(config.data_dir, Path::new("d"));
    }
    let error = rejection("--config-file=/nosuch/file", &[]).error.0;
    let expected = "open /nosuch/file: No such file or directory";
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn quorate_settings_take_units_or_integers() {
    for (size, time) in [("1GiB", "1d"), ("1.073741824e+09", "86400000000000")] {
        let text = format!("value-cache-bytes: {size}\nscrub-interval: {time}");
        let settings = parse(&text, &mut Vec::new()).unwrap();
        assert_eq!(settings.unsigned("value-cache-bytes"), 1 << 30);
        assert_eq!(settings.duration("scrub-interval"), 86_400_000_000_000);
    }
    assert!(error("value-cache-bytes: -1").contains("value-cache-bytes: expected a size"));
}
