//! Compares the error table with etcd's, which is recorded in `etcd-3.7.4.txt`.

use super::RequestError;

/// The errors that etcd sends as `Unknown`, although its table declares another code.
const SHOWN_AS_UNKNOWN: [&str; 2] = ["MemberNotEnoughStarted", "RequestTooManyRequests"];

#[test]
fn names_codes_and_texts_are_those_of_etcd() {
    let ours: Vec<_> = RequestError::TABLE
        .iter()
        .filter(|error| **error != RequestError::NameTooLong)
        .map(|error| {
            let (name, code) = (format!("{error:?}"), format!("{:?}", error.code()));
            (name, code, error.message().to_owned())
        })
        .collect();
    let reference = include_str!("etcd-3.7.4.txt");
    let lines = reference.lines().filter(|line| !line.starts_with('#'));
    let theirs: Vec<_> = lines
        .map(|line| {
            let mut parts = line.split('\t').map(str::to_owned);
            let mut part = || parts.next().unwrap();
            let (name, code, text) = (part(), part(), part());
            let is_unknown = SHOWN_AS_UNKNOWN.contains(&name.as_str());
            let code = if is_unknown {
                "Unknown".to_owned()
            } else {
                code
            };
            (name, code, text)
        })
        .collect();
    for line in &theirs {
        assert!(ours.contains(line), "our table lacks {line:?}");
    }
    for line in &ours {
        assert!(theirs.contains(line), "etcd's table lacks {line:?}");
    }
    assert_eq!(ours.len(), theirs.len(), "an error is listed twice");
}
