//! Parses the lines of a transaction. Each line is one of the following:
//!
//! - A comparison in etcdctl's syntax, such as `mod("key") > "0"`.
//! - A value comparison such as `key "foo" = "bar"`, only in a transaction that begins with `if`.
//! - A `put`, `get` or `del` operation with its flags, such as `put foo "a value" --prev-kv`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::{Parser, Subcommand};
use quorate_etcd_cli::cobra;
use quorate_etcd_cli::go::number::parse_int;
use quorate_etcd_cli::go::quote::{quote, unquote_prefix};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;

use super::super::{del, get, put};
use crate::failure::{Exit, Failure};
use crate::words::split_words;

#[derive(Parser)]
#[command(
    no_binary_name = true,
    infer_subcommands = true,
    args_override_self = true
)]
struct Line {
    #[command(subcommand)]
    operation: Operation,
}

#[derive(Subcommand)]
enum Operation {
    Get(get::Get),
    Put(put::Put),
    Del(del::Del),
}

/// Parses a `put`, `get` or `del` line.
pub(super) fn parse_operation(line: &[u8]) -> Result<pb::RequestOp, Failure> {
    let line_text = String::from_utf8_lossy(line);
    let words = split_words(line)?;
    if words.len() < 2 {
        let message = format!("invalid txn compare request: {line_text}");
        return Err(Failure::new(Exit::Input, message));
    }
    let words = words.into_iter().map(OsString::from_vec);
    let command = cobra::adapt_flags(<Line as clap::CommandFactory>::command());
    let parsed = command
        .try_get_matches_from(words)
        .and_then(|matches| <Line as clap::FromArgMatches>::from_arg_matches(&matches));
    let line = parsed
        .map_err(|_| Failure::new(Exit::Input, format!("invalid txn request: {line_text}")))?;
    let request = match line.operation {
        Operation::Get(get) => Request::RequestRange(get.request()?),
        Operation::Put(put) => Request::RequestPut(put.request(put::Stdin::Unavailable)?),
        Operation::Del(del) => Request::RequestDeleteRange(del.request()?),
    };
    Ok(pb::RequestOp {
        request: Some(request),
    })
}

/// Parses a comparison in an `if`/`then`/`else` transaction. It is either a line such as
/// `key "foo" = "bar"`, which compares the value of the key `foo`, or any line that
/// [`parse_compare`] accepts.
pub(super) fn parse_condition(line: &[u8]) -> Result<pb::Compare, Failure> {
    let after_keyword = line.strip_prefix(b"key").and_then(skip_required_whitespace);
    let Some((key, after)) = after_keyword.and_then(|rest| Some((rest, unquote_prefix(rest)?.1)))
    else {
        return parse_compare(line);
    };
    let key = &key[..key.len() - after.len()];
    build_compare(line, "value", &[key, b")", after].concat())
}

/// Parses a comparison of the form `target("key") operator "value"`, such as `mod("foo") > "0"`.
pub(super) fn parse_compare(line: &[u8]) -> Result<pb::Compare, Failure> {
    let Some(open) = line.iter().position(|&byte| byte == b'(') else {
        let line_text = String::from_utf8_lossy(line);
        let message = format!("malformed comparison: {line_text}");
        return Err(Failure::new(Exit::Input, message));
    };
    let target = String::from_utf8_lossy(&line[..open]);
    build_compare(line, &target, &line[open + 1..])
}

/// Builds a comparison. For the line `mod("foo") > "0"`, `target` is `mod` and `rest` is the text
/// after the opening parenthesis. `line` is used only in error messages.
fn build_compare(line: &[u8], target: &str, rest: &[u8]) -> Result<pb::Compare, Failure> {
    let line_text = String::from_utf8_lossy(line);
    let invalid = |message: String| Failure::new(Exit::Input, message);
    let parts = CompareParts::scan(rest);
    let Some(value) = &parts.value else {
        return Err(invalid(format!(
            "malformed comparison: {line_text}; got {target}({}) {} \"\"",
            quote(&parts.key),
            parts.operator
        )));
    };
    let number = |base| {
        parse_int(value, base)
            .map_err(|_| invalid(format!("invalid txn compare request: {line_text}")))
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (
            CompareTarget::Create,
            TargetUnion::CreateRevision(number(10)?),
        ),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (
            CompareTarget::Value,
            TargetUnion::Value(value.clone().into()),
        ),
        // etcdctl panics on a lease comparison; quoratectl supports it.
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        other => {
            return Err(invalid(format!(
                "malformed comparison: {line_text} (unknown target {other})"
            )));
        }
    };
    let result = match parts.operator.as_str() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        // etcdctl panics on an unknown operator; quoratectl returns an error.
        other => {
            return Err(invalid(format!(
                "malformed comparison: {line_text} (unknown operator {other})"
            )));
        }
    };
    Ok(pb::Compare {
        result: result.into(),
        target: target.into(),
        key: parts.key.into(),
        range_end: Default::default(),
        target_union: Some(union),
    })
}

/// The key, operator and value of a comparison. Parsing stops at a syntax error, and leaves the
/// remaining fields empty.
#[derive(Default)]
struct CompareParts {
    key: Vec<u8>,
    operator: String,
    value: Option<Vec<u8>>,
}

impl CompareParts {
    /// Parses `text` like Go's `Sscanf` with the format `%q) %s %q`: the parenthesis must directly
    /// follow the key, and whitespace must surround the operator.
    fn scan(text: &[u8]) -> Self {
        let mut parts = Self::default();
        let Some((key, rest)) = unquote_prefix(text.trim_ascii_start()) else {
            return parts;
        };
        parts.key = key;
        let Some(rest) = rest.strip_prefix(b")").and_then(skip_required_whitespace) else {
            return parts;
        };
        let end = rest.iter().position(u8::is_ascii_whitespace);
        let (operator, rest) = rest.split_at(end.unwrap_or(rest.len()));
        parts.operator = String::from_utf8_lossy(operator).into_owned();
        parts.value = skip_required_whitespace(rest)
            .and_then(unquote_prefix)
            .map(|(value, _)| value);
        parts
    }
}

/// Strips leading whitespace from `text`. Returns `None` if `text` does not start with whitespace.
fn skip_required_whitespace(text: &[u8]) -> Option<&[u8]> {
    let rest = text.trim_ascii_start();
    (rest.len() < text.len()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message<T>(result: Result<T, Failure>) -> String {
        match result {
            Ok(_) => panic!("invalid input was accepted"),
            Err(failure) => format!("{failure:?}"),
        }
    }

    #[test]
    fn compares_are_parsed() {
        let compare = parse_compare(br#"mod("a\x41") > "12" and so on"#).unwrap();
        assert_eq!(&compare.key[..], b"aA");
        assert_eq!(compare.result(), CompareResult::Greater);
        assert_eq!(compare.target(), CompareTarget::Mod);
        assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(12)));
        let compare = parse_compare(br#"lease("a") != "ff""#).unwrap();
        assert_eq!(compare.target_union, Some(TargetUnion::Lease(255)));
        let compare = parse_compare(br#"val("a") = "x y""#).unwrap();
        assert_eq!(compare.target_union, Some(TargetUnion::Value("x y".into())));
    }

    #[test]
    fn malformed_compare_errors_show_the_parsed_parts() {
        for (line, expected) in [
            ("foo", "malformed comparison: foo\\n"),
            (r#"mod("a") > 0"#, r#"got mod(\"a\") > \"\""#),
            (r#"mod(a) > "0""#, r#"got mod(\"\")  \"\""#),
            (r#"mod("a")>"0""#, r#"got mod(\"a\")  \"\""#),
            (r#"mod("a" ) > "0""#, r#"got mod(\"a\")  \"\""#),
            (r#"foo("a") > "0""#, "(unknown target foo)"),
            (r#"mod ("a") = "0""#, "(unknown target mod )"),
            (r#"mod("a") >= "0""#, "(unknown operator >=)"),
            (r#"mod("a") > "x""#, "invalid txn compare request: mod"),
        ] {
            let message = message(parse_compare(line.as_bytes()));
            assert!(message.contains(expected), "{line}: {message}");
            let code = format!("code: {},", Exit::Input as u8);
            assert!(message.contains(&code), "{message}");
        }
    }

    #[test]
    fn operations_accept_command_flags() {
        let operation = parse_operation(b"ge --limit=1 --prefix a").unwrap();
        let Some(Request::RequestRange(range)) = operation.request else {
            panic!("expected a range request");
        };
        assert_eq!(
            (&range.key[..], &range.range_end[..], range.limit),
            (&b"a"[..], &b"b"[..], 1)
        );
        let operation = parse_operation(b"put -- a -5").unwrap();
        let Some(Request::RequestPut(put)) = operation.request else {
            panic!("expected a put request");
        };
        assert_eq!((&put.key[..], &put.value[..]), (&b"a"[..], &b"-5"[..]));
    }

    #[test]
    fn invalid_operations_are_rejected() {
        for (line, expected) in [
            ("get", "invalid txn compare request: get"),
            ("foo a", "invalid txn request: foo a"),
            ("get a --foo", "invalid txn request: get a --foo"),
            ("put a", "needs 1 argument and input from stdin"),
            ("get a --order foo", "bad sort order foo"),
        ] {
            let message = message(parse_operation(line.as_bytes()));
            assert!(message.contains(expected), "{line}: {message}");
        }
    }
}
