//! Tests that URLs are parsed and formatted as in etcd.

use serde::Deserialize;

use super::*;

/// Mistyped URLs, each with the result that `types.NewURLs` in etcd 3.7.4 returned for it. The file
/// has one JSON object per line.
const ETCD_RESULTS: &str = include_str!("../../../../tests/data/urls.jsonl");

#[derive(Deserialize)]
struct Row {
    url: String,
    /// The URL as etcd formats it, or `None` if etcd rejects it.
    printed: Option<String>,
}

#[test]
fn parsing_and_formatting_match_go() {
    let mut rejected = 0;
    for row in ETCD_RESULTS.lines() {
        let row: Row = serde_json::from_str(row).unwrap();
        let printed = Url::parse(&row.url).map(|url| url.to_string());
        rejected += usize::from(printed.is_err());
        assert_eq!(printed.ok(), row.printed, "{:?}", row.url);
        // The formatted URL must parse too, because etcd parses stored URLs at every startup.
        let reparsed = row.printed.as_deref().map(Url::parse);
        let reparsed = reparsed.transpose().unwrap();
        assert_eq!(reparsed.map(|url| url.to_string()), row.printed);
    }
    assert!(rejected > 100, "{rejected}");
}

#[test]
fn a_url_prints_as_it_was_written() {
    for text in [
        "http://localhost:2379",
        "https://10.0.0.1:1",
        "http://[::1]:2380",
        "http://:2380",
        "unix://a/b.sock:12",
    ] {
        assert_eq!(Url::parse(text).unwrap().to_string(), text);
    }
    assert_eq!(Url::parse("HTTP://[::1]:2380").unwrap().host, "::1");
    for (host, text) in [
        ("::1", "http://[::1]:2380"),
        ("fe80::1%eth0", "http://[fe80::1%25eth0]:2380"),
        ("m1", "http://m1:2380"),
    ] {
        assert_eq!(Url::at(Scheme::Http, host, 2380), Url::parse(text).unwrap());
    }
}

#[test]
fn unix_socket_path_matches_etcd() {
    for (text, path) in [
        ("unix:/run/etcd.sock", "/run/etcd.sock"),
        ("unix:///run/a%20b", "/run/a b"),
        ("unix:///run/a b?x#y", "/run/a b"),
        ("unixs://10.0.0.1:0", "10.0.0.1:0"),
        ("unix:a.sock", "a.sock"),
    ] {
        assert_eq!(Url::parse(text).unwrap().address(), path);
    }
}

#[test]
fn userinfo_query_and_fragment_are_kept_but_not_dialed() {
    let url = Url::parse("http://user:word@a:1?x#y").unwrap();
    assert_eq!(url.to_string(), "http://user:word@a:1?x#y");
    assert_eq!(url.address(), "a:1");
    let without_port = Url::parse("http://a:").unwrap();
    assert_eq!(
        (without_port.port, without_port.to_string()),
        (0, "http://a:".to_owned())
    );
}

#[test]
fn invalid_urls_get_etcds_error_messages() {
    let error = |text| Url::parse(text).unwrap_err();
    for text in ["foo", "ftp://a:1", "localhost:2379", ""] {
        let reason = "URL scheme must be http, https, unix, or unixs";
        assert_eq!(error(text), format!("{reason}: {text}"));
    }
    let no_port = "URL address does not have the form \"host:port\": http://a";
    assert_eq!(error("http://a"), no_port);
    let has_path = "URL must not contain a path: http://a:1/";
    assert_eq!(error("http://a:1/"), has_path);
    let colon = "first path segment in URL cannot contain colon";
    let zone = "invalid host: ParseAddr(\"fe80::1%é\"): unable to parse IP";
    for (text, reason) in [
        ("127.0.0.1:2379", colon),
        ("http://{IP}:2380", "invalid character \"{\" in host name"),
        ("http://%xx:2380", "invalid URL escape \"%xx\""),
        ("http://::1:2379", "invalid port \"::1:2379\" after host"),
        ("http://a:b", "invalid port \":b\" after host"),
        ("http://[fe80::1%25é]:2380", zone),
        // Stricter than etcd, which accepts this port although no peer could connect to it.
        ("http://a:70000", "invalid port \":70000\" after host"),
    ] {
        assert_eq!(error(text), format!("parse \"{text}\": {reason}"));
    }
}

#[test]
fn lists_are_sorted_and_hold_each_url_once() {
    let urls = Url::parse_list("http://b:1, http://a:2,http://b:1").unwrap();
    assert_eq!(texts(&urls), ["http://a:2", "http://b:1"]);
}
