//! Diagnoses damaged files and rejoins for `check health`.

use super::diagnosis::{Finding, MemberState, finding};
use super::metrics::Metrics;

const WAIT: &str =
    "wait; if this step does not finish, read the logs of this member and the leader";

/// Returns the damage that a member reports in its own files.
pub(super) fn check_files(state: &MemberState) -> Option<Finding> {
    let metrics = Metrics(state.metrics.as_deref()?);
    if metrics.value("quorate_repair_damaged_value", "")? > 0.0 {
        return Some(
            finding(
                "damaged value: requests that need it fail until another member supplies a copy",
                "start any stopped members; if none has a copy, delete the key that the log names, \
             then compact and defragment. Do not restart this member before then",
            )
            .or_without_quorum("start any stopped members, and do not restart this one"),
        );
    }
    let files = metrics.value("quorate_repair_damaged_files", "")?;
    (files > 0.0).then(|| {
        finding(
            format!("damaged files: {files} not yet replaced with a new checkpoint"),
            "wait; if the repair does not finish, check the log and free disk space",
        )
    })
}

/// Returns the progress of a member's rejoin, if it is rejoining. `own` is the member's state if it
/// is reachable, and `all` holds the states of all reachable members.
pub(super) fn check_rejoin(
    (name, is_rejoining_learner): (&str, bool),
    own: Option<&MemberState>,
    all: &[&MemberState],
) -> Option<Finding> {
    let problem = match (waiting(name, all), own) {
        (Some((_, true)), Some(_)) => {
            return Some(finding(
                "duplicate process: another process with this name asks to replace it",
                "stop the other process; the leader keeps refusing it",
            ));
        }
        (Some((cause, true)), None) => {
            return Some(finding(
                format!("cannot rejoin: its data is {cause}, and the leader refuses to replace it"),
                "its log gives the reason and the command to run",
            ));
        }
        (Some((cause, false)), None) => {
            format!("step 1 of 3: its data is {cause}, and it is waiting for a new member ID")
        }
        _ if !is_rejoining_learner => return None,
        (None, None) => "step 2 of 3: it is copying the data from the leader".to_owned(),
        // The leader may have reported a request before it admitted the member.
        (_, Some(own)) => {
            let committed = all.iter().map(|it| it.status.raft_index).max()?;
            let lag = committed.saturating_sub(own.status.raft_applied_index);
            format!("step 3 of 3: it has {lag} entries to apply before it becomes a voter")
        }
    };
    Some(finding(format!("rejoining, {problem}"), WAIT))
}

/// Returns the cause that the leader reports for the waiting peer `name`, and whether it is refused.
fn waiting(name: &str, all: &[&MemberState]) -> Option<(String, bool)> {
    let bodies = all.iter().filter_map(|state| state.metrics.as_deref());
    bodies.map(Metrics).find_map(|metrics| {
        metrics
            .series("quorate_rejoin_peer_info")
            .find_map(|(labels, _)| {
                let label = |key: &str| Some(labels.iter().find(|it| it.0 == key)?.1.as_str());
                let found = (label("cause")?.to_owned(), label("state")? == "refused");
                (label("name")? == name).then_some(found)
            })
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    fn state(applied: u64, metrics: &str) -> MemberState {
        MemberState {
            status: pb::StatusResponse {
                raft_index: applied,
                raft_applied_index: applied,
                ..pb::StatusResponse::default()
            },
            metrics: Some(metrics.to_owned()),
        }
    }

    #[test]
    fn damaged_files_and_values_are_reported() {
        let problem = |files, value| {
            let metrics = format!(
                "quorate_repair_damaged_files {files}\nquorate_repair_damaged_value {value}\n"
            );
            check_files(&state(1, &metrics)).map(|it| it.problem)
        };
        assert_eq!(problem(0, 0), None);
        assert!(problem(2, 0).unwrap().starts_with("damaged files: 2"));
        assert!(problem(0, 1).unwrap().starts_with("damaged value"));
    }

    #[test]
    fn each_step_of_a_rejoin_is_reported_for_the_right_member() {
        let info = |it| {
            format!("quorate_rejoin_peer_info{{cause=\"missing\",name=\"b\",state=\"{it}\"}} 1\n")
        };
        let (idle, waiting, refusing) = (
            state(90, ""),
            state(90, &info("waiting")),
            state(90, &info("refused")),
        );
        let learner = state(40, "");
        let problem = |member, own, leader| {
            check_rejoin(member, own, &[leader])
                .map(|it| it.problem)
                .unwrap_or_default()
        };
        assert!(problem(("b", false), None, &waiting).contains("step 1 of 3: its data is missing"));
        assert!(problem(("b", true), None, &idle).contains("step 2 of 3"));
        assert!(problem(("b", true), Some(&learner), &idle).contains("50 entries"));
        assert!(problem(("b", false), None, &refusing).starts_with("cannot rejoin"));
        assert!(problem(("b", false), Some(&idle), &refusing).starts_with("duplicate process"));
        assert_eq!(problem(("b", false), Some(&idle), &waiting), "");
        assert_eq!(problem(("c", false), None, &waiting), "");
        assert_eq!(problem(("b", false), Some(&idle), &idle), "");
    }
}
