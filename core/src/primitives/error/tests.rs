//! Compares the error table with etcd's, which is recorded in `etcd-3.7.4.txt`.

use super::RequestError;

/// The errors that etcd sends with the code `Unknown`, although its `rpctypes` table declares
/// another code.
const SHOWN_AS_UNKNOWN: [&str; 2] = ["MemberNotEnoughStarted", "RequestTooManyRequests"];

#[test]
fn a_write_that_was_not_proposed_looks_like_a_timeout() {
    let (error, timeout) = (RequestError::NotProposed, RequestError::Timeout);
    assert_eq!(error.code(), timeout.code());
    assert_eq!(error.message(), timeout.message());
}

#[test]
fn names_codes_and_texts_are_those_of_etcd() {
    let mut ours: Vec<_> = RequestError::TABLE
        .iter()
        .filter(|error| **error != RequestError::NameTooLong)
        .map(|error| format!("{error:?}\t{:?}\t{error}", error.code()))
        .collect();
    let reference = include_str!("etcd-3.7.4.txt");
    let lines = reference.lines().filter(|line| !line.starts_with('#'));
    let as_sent = |line: &str| {
        let mut fields: Vec<_> = line.split('\t').collect();
        if SHOWN_AS_UNKNOWN.contains(&fields[0]) {
            fields[1] = "Unknown";
        }
        fields[..3].join("\t")
    };
    let mut theirs: Vec<_> = lines.map(as_sent).collect();
    ours.sort_unstable();
    theirs.sort_unstable();
    assert_eq!(ours, theirs);
}
