//! Chooses the first revision of a restored or recovered cluster.

use quorate_core::primitives::types::Revision;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};

use crate::failure::Failure;
use crate::log;

pub(crate) const BUMP_REVISION: Flag = Flag::new(
    "bump-revision",
    Kind::Uint,
    "0",
    "How much to increase the latest revision after restore",
);

/// A fixed increase cannot keep revisions ascending: the backup may predate an earlier increase.
pub(crate) const BUMP_REVISION_TO: Flag = Flag::new(
    "bump-revision-to",
    Kind::Uint,
    "0",
    "Start at this revision, and mark it as compacted; overrides --bump-revision (not in etcdutl)",
);

pub(crate) const MARK_COMPACTED: Flag = Flag::switch(
    "mark-compacted",
    "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, disallowed otherwise)",
);

/// Returns the value of `--bump-revision-to`, which is 0 by default.
pub(crate) fn target(arguments: &Arguments) -> u64 {
    arguments.uint("bump-revision-to")
}

/// Requires `--bump-revision` and `--mark-compacted` to be used together. Marking the new revision
/// as compacted prevents clients from resuming at a revision that the bump skipped.
pub(crate) fn check_bump(arguments: &Arguments) -> Result<(), Failure> {
    let is_paired = (arguments.uint("bump-revision") > 0) == arguments.is_set("mark-compacted");
    if !is_paired && target(arguments) == 0 {
        return Err(Failure::arguments(
            "--mark-compacted required if --revision-bump > 0",
        ));
    }
    Ok(())
}

/// Returns the revision that the flags select for data at `latest`, or `None` to keep that one.
pub(crate) fn new_revision(
    latest: Revision,
    arguments: &Arguments,
) -> Result<Option<Revision>, Failure> {
    let (flag, value, base) = match (target(arguments), arguments.uint("bump-revision")) {
        (0, 0) => return Ok(None),
        (0, bump) => ("bump-revision", bump, latest.0),
        (target, _) => ("bump-revision-to", target, 0),
    };
    match base.checked_add_unsigned(value).map(Revision) {
        Some(revision) if revision > latest => Ok(Some(revision)),
        Some(_) => Err(Failure::general(format!(
            "--{flag} {value} must be above the data's revision, which is {}",
            latest.0
        ))),
        None => Err(Failure::general(format!(
            "--{flag} {value} would exceed the largest possible revision"
        ))),
    }
}

/// Like [`new_revision`], but also logs the increase, as etcdutl does.
pub(crate) fn bumped_revision(
    latest: Revision,
    arguments: &Arguments,
) -> Result<Option<Revision>, Failure> {
    let Some(revision) = new_revision(latest, arguments)? else {
        return Ok(None);
    };
    let fields = [
        ("latest-revision", latest.0.to_string()),
        ("bump-amount", (revision.0 - latest.0).to_string()),
        ("new-latest-revision", revision.0.to_string()),
    ];
    log::line("info", "bumping latest revision", &fields);
    let fields = [("revision", revision.0.to_string())];
    log::line("info", "marking revision compacted", &fields);
    Ok(Some(revision))
}
