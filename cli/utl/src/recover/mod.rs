//! The `recover` command, for use after a permanent loss of quorum. It creates a new single-member
//! cluster from one member's data directory. etcdutl has no such command.
//!
//! The command reads that data directory, probes the other members, checks that recovery is safe,
//! shows the possible data loss, and asks for confirmation. It then archives the old data, and
//! writes the new cluster's files with a new cluster ID and member ID.
//!
//! The old WAL is removed first and the new WAL is written last. An interrupted recovery therefore
//! leaves a checkpoint but no WAL, and a member refuses to start in that state. Running the command
//! again rolls back to the old data.

mod old_data;
mod probe;
mod report;

use std::io::{BufRead as _, Write as _};
use std::path::Path;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::maintenance::offline::{
    OfflineError, ProbeResult, RestorePlan, Survivor, check_recovery,
};
use quorate_core::maintenance::repair::rejoin::{JOURNAL, OLD_SUFFIX};
use quorate_core::primitives::types::Revision;
use quorate_core::state::member::{cluster_id, member_id};
use quorate_core::store::lease;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};

use self::old_data::OldData;
use self::probe::Prober;
use crate::destination::for_new_wal;
use crate::failure::Failure;
use crate::progress::{Progress, Unit};
use crate::{bump, files, output};

/// The maximum number of learners to allow while replaying the WAL. This tool does not know the
/// cluster's `--max-learners`, so it sets no limit. A limit that was too low would reject learners
/// that the cluster did add.
const LEARNERS_MAX: usize = usize::MAX;

/// The default increase for a revision that is ahead of the clock. No member lags by this much.
const LOST_REVISIONS_MAX: i64 = 1_000_000_000;

pub(crate) const FLAGS: &[Flag] = &[
    Flag::new(
        "assume-down",
        Kind::List,
        "",
        "Names or IDs of unreachable members that you have verified to be powered off or destroyed",
    ),
    Flag::new(
        "bump-revision",
        Kind::Uint,
        "0",
        "Amount to add to the latest revision. By default, the new revision is the current time \
         in microseconds, so that no revision is used twice",
    ),
    bump::BUMP_REVISION_TO,
    Flag::text(
        "cacert",
        "CA bundle for verifying the TLS certificates of the other members",
    ),
    Flag::text(
        "cert",
        "TLS client certificate for querying the other members",
    ),
    Flag::text("data-dir", "Path to the data directory of a stopped member").required(),
    Flag::text("key", "TLS client key for querying the other members"),
    crate::restore::WAL_DIR,
    Flag::switch(
        "yes",
        "Skip the confirmation prompt; the safety checks still apply",
    ),
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let directory = arguments.text("data-dir");
    files::stat(directory)?;
    let wal_options = files::wal_options(arguments.text("wal-dir"))?;
    let disk = files::lock_directory(directory, files::timeout(arguments)).map_err(|failure| {
        let message = format!("{}; stop the member first", failure.message);
        Failure::general(message)
    })?;
    if let Some(cause) = files::abandonment(Path::new(directory)) {
        return Err(Failure::general(format!(
            "this member has stopped using its data: {cause}. Prefer another member or a backup. \
             To use this data anyway, remove the suffix {OLD_SUFFIX} from any files that the rejoin \
             has renamed, and delete {directory}/{JOURNAL}; nothing was changed"
        )));
    }
    let old_data = OldData::new(files::resolve(directory)?, &wal_options.directory);
    if old_data.roll_back()? {
        output::write("Rolled back an interrupted recovery; the original data is back in place.\n");
    }
    let started = Instant::now();
    let survivor = Survivor::read(
        disk.clone(),
        wal_options.clone(),
        lease::Config::default(),
        LEARNERS_MAX,
        |_, _| true,
    )
    .map_err(|error| match error {
        OfflineError::Open(error) if error.damage().is_some() => Failure::general(format!(
            "{error}. If no member's data is intact, run `quorateutl salvage`"
        )),
        error => Failure::general(error),
    })?;
    let disk_summary = survivor.summary();
    let bumped = first_revision(disk_summary.revision, arguments)?;
    let prober = Prober::new(arguments)?;
    let mut others = probe(&prober, &survivor, arguments)?;
    output::write(&report::table(&survivor, &others));
    check_safety(&survivor, &others)?;
    let loss = report::loss(disk_summary, &others);
    let written = old_data.wal_written_at();
    output::write(&format!(
        "\n\
         Kept:   the Raft log up to entry {}, and the data up to revision {}.\n\
         Lost:   {loss}\n        This member's WAL was last written {written}.\n\
         Result: a new cluster with only this member. The other members cannot rejoin with their \
         old data.\n        This member's old data will be kept in {}.\n",
        disk_summary.last.0,
        disk_summary.revision.0,
        old_data.archive().display(),
    ));
    if !arguments.is_set("yes") {
        if !is_confirmed()? {
            return Err(Failure::general("recovery canceled; nothing was changed"));
        }
        // Check again whether the other members are running. They might have restarted while this
        // command waited for the user's confirmation.
        others = probe(&prober, &survivor, arguments)?;
        check_safety(&survivor, &others)?;
    }

    let (member, metadata) = new_identity(survivor.own());
    let plan = RestorePlan {
        members: vec![member],
        own: metadata,
        log: for_new_wal(wal_options),
        bumped,
    };
    old_data.preserve()?;
    let bytes = old_data.checkpoint_bytes();
    let mut progress = Progress::begin("writing the new database", Unit::Bytes, bytes);
    let restored = survivor.restore(disk, &plan, &mut progress);
    drop(progress);
    restored.map_err(|error| {
        Failure::general(format!(
            "{error}; run the command again to roll back to the old data and retry"
        ))
    })?;
    old_data.finish()?;
    output::write(&report::next_steps(metadata, started.elapsed()));
    Ok(())
}

/// Returns the new cluster's revision, or `None` to keep `latest`.
///
/// The default is the time. A fixed increase would repeat the revisions of an earlier recovery from
/// another member's disk.
fn first_revision(latest: Revision, arguments: &Arguments) -> Result<Option<Revision>, Failure> {
    if arguments.is_given("bump-revision") || bump::target(arguments) > 0 {
        return bump::new_revision(latest, arguments);
    }
    let now = Revision(jiff::Timestamp::now().as_microsecond());
    if now > latest {
        return Ok(Some(now));
    }
    Ok(Some(Revision(latest.0.saturating_add(LOST_REVISIONS_MAX))))
}

/// Checks whether each of the other members is running. An unreachable member counts as down if
/// `--assume-down` names it. Fails if a process is listening on the surviving member's own peer
/// URL.
fn probe(
    prober: &Prober,
    survivor: &Survivor,
    arguments: &Arguments,
) -> Result<Vec<ProbeResult>, Failure> {
    // The data directory may be a copy, so holding its lock does not prove that the member it
    // belongs to is stopped. Check that nothing listens on that member's peer URLs.
    if let Some(url) = prober.first_open(&survivor.own().peer_urls) {
        return Err(Failure::general(format!(
            "a process is running at {url}, the peer URL of this member: stop it first; nothing \
             was changed"
        )));
    }
    let mut others = prober.probe(survivor.others());
    for given in arguments.list("assume-down") {
        if !ProbeResult::assume_down(&mut others, &given) {
            return Err(Failure::arguments(format!(
                "--assume-down: {given:?} is not the name or ID of exactly one other member"
            )));
        }
    }
    Ok(others)
}

fn check_safety(survivor: &Survivor, others: &[ProbeResult]) -> Result<(), Failure> {
    check_recovery(survivor.summary(), &ProbeResult::evidence_of(others))
        .map_err(|refusal| Failure::general(report::refusal(&refusal, others)))
}

/// Generates new member and cluster IDs from a unique, time-based cluster token.
fn new_identity(old: &MemberRecord) -> (MemberRecord, Metadata) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let token = format!("recovered-{}", now.unwrap_or_default().as_nanos());
    let member = MemberRecord {
        id: member_id(&old.peer_urls, &token, None),
        is_learner: false,
        ..old.clone()
    };
    let metadata = Metadata {
        member: member.id,
        cluster: cluster_id(&[member.id]),
    };
    (member, metadata)
}

fn is_confirmed() -> Result<bool, Failure> {
    output::write("\nType yes to continue: ");
    let _ = std::io::stdout().flush();
    let mut input = String::new();
    let read = std::io::stdin().lock().read_line(&mut input);
    read.map_err(Failure::general)?;
    Ok(input.trim() == "yes")
}
