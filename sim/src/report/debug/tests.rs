//! Tests of the debugger's commands against a recorded run.

use super::*;
use crate::case::options::Options;
use crate::runtime::random::Purpose;

fn session() -> Session {
    Session::start(Case::new(3, Options::sample_standard(3)))
}

#[test]
fn stepping_forward_and_back_restores_the_state() {
    let mut session = session();
    let end = session.execute("go end").unwrap();
    let middle = session.execute("go 2000").unwrap();
    // The debugger stops at the next event that has a description.
    let number = middle.split_whitespace().next().unwrap();
    assert!((2000..2010).contains(&number.parse().unwrap()), "{middle}");
    let states = session.execute("state").unwrap();
    assert_eq!(states.lines().count(), 3);
    session.execute("next 500").unwrap();
    assert_ne!(session.execute("state").unwrap(), states);
    assert_eq!(session.execute("back 500").unwrap(), middle);
    assert_eq!(session.execute("state").unwrap(), states);
    assert_eq!(session.execute("go end").unwrap(), end);
}

#[test]
fn until_and_since_stop_where_the_condition_becomes_true() {
    let mut session = session();
    session.execute("go begin").unwrap();
    session.execute("until leader.committed >= 30").unwrap();
    let at = session.at();
    let committed = |session: &Session, at| {
        let states = session.record().histories.members.iter();
        let states = states.filter_map(|(_, it)| it.at(at));
        states.filter(|it| it.leads).map(|it| it.committed).max()
    };
    assert!(committed(&session, at) >= Some(30));
    assert!(committed(&session, at - 1) < Some(30));
    session.execute("go end").unwrap();
    session.execute("since cluster.committed >= 30").unwrap();
    assert_eq!(session.at(), at);
}

#[test]
fn path_traces_a_put_from_the_client_to_every_member() {
    let mut session = session();
    let mut operations = session.record().operations.iter();
    let put = operations.find(|it| it.text.starts_with("put") && it.answer.is_some());
    let (ticket, key) = put.map(|it| (it.ticket, it.keys[0].to_string())).unwrap();
    let command = format!("path request {:x}", ticket.unwrap());
    let path = session.execute(&command).unwrap();
    for step in [
        "sends a request to m",
        "queues WAL write",
        "completes WAL writes",
        "responds to client",
        "gets a response",
    ] {
        assert!(path.contains(step), "no `{step}` in\n{path}");
    }
    let changes = session.execute(&format!("changes key {key}")).unwrap();
    for member in ["m1", "m2", "m3"] {
        assert!(changes.contains(member), "{changes}");
    }
}

#[test]
fn changed_choice_forks_the_run_at_that_point() {
    // Some choices have the same outcome for both values.
    assert!((0..10).any(forks_at_client_choice));
}

/// Changes a choice, checks the rerun up to that choice, and returns whether the run has changed.
fn forks_at_client_choice(nth: usize) -> bool {
    let mut session = session();
    let choices = &session.record().draws;
    let is_client = |number: &usize| {
        choices[*number].purpose == Purpose::Client as u64 && choices[*number].after > 1000
    };
    let number = (0..choices.len()).filter(is_client).nth(nth).unwrap();
    let choice = choices[number];
    let is_high = choice.value > u64::MAX / 2;
    let other = if is_high { "0.01" } else { "0.99" };
    let texts = |session: &Session| {
        let before = (0..choice.after).map(|it| session.record().event_line(it));
        before.collect::<Vec<_>>()
    };
    let (before, hash) = (texts(&session), session.report().hash);
    let output = session
        .execute(&format!("change {number} {other}"))
        .unwrap();
    assert!(
        output.contains(">run 1: run 0 with client behavior"),
        "{output}"
    );
    let has_forked = session.report().hash != hash;
    // `before` and `after` are the event descriptions of the original run and of the rerun with one
    // random choice changed. They must match up to that choice, with a few exceptions. The
    // description of a sent message also says whether the message is lost later, and the changed
    // choice can affect that.
    let after = texts(&session);
    let same = after.iter().zip(&before).filter(|(a, b)| a == b).count();
    assert!(same + 5 > before.len(), "{same} of {}", before.len());
    session.execute("run 0").unwrap();
    assert_eq!(session.report().hash, hash);
    has_forked
}

#[test]
fn invalid_commands_return_one_line_errors() {
    let mut session = session();
    let at = session.at();
    for (command, expected) in [
        ("fly", "unknown command `fly`"),
        ("go nowhere", "expected an event number"),
        ("go -3s", "expected an event number"),
        ("state m9", "the members are m1, m2, m3"),
        ("until m9.term > 3", "found `m9`"),
        ("until m1.term >", "found the end of the condition"),
        ("until it's", "found"),
        ("path entry x", "expected an index"),
        ("path entry 99999999", "no member ever had"),
        ("change 0 7", "a value from 0 to 1"),
        ("run 5", "there is no run 5"),
        ("next 99999999", "not enough events"),
        ("why", "no property was violated"),
    ] {
        let error = session.execute(command).unwrap_err();
        assert!(
            error.contains(expected) && error.lines().count() == 1,
            "{command}: {error}"
        );
    }
    assert_eq!(session.at(), at);
}

#[test]
fn help_fits_on_a_screen() {
    assert!(HELP.lines().count() <= 24);
    assert!(HELP.lines().all(|line| line.len() <= 132));
}
