//! `history`: lists the changes to a key or prefix with their revision, time, user and cause. It
//! reads a backup, a snapshot file or a data directory, and modifies none. etcdutl has no such
//! command.

use std::error::Error;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_core::maintenance::offline::{Backup, Replay};
use quorate_core::primitives::types::{Index, Term};
use quorate_core::store::lease;
use quorate_etcd_cli::changes::ChangeList;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};

use crate::changes::{Query, Tracer, note};
use crate::failure::{Failure, reject_flags};
use crate::key_argument::{self, PREFIX, QUOTED};
use crate::output::Format;
use crate::progress::{Progress, Unit};
use crate::snapshot_file::{self, ALLOW_STALE_DB, Options, WalChoice};
use crate::{backup, files, wal_replay};

pub(crate) const FLAGS: &[Flag] = &[
    Flag::switch(
        "all",
        "List every change, instead of summarizing bulk changes",
    ),
    ALLOW_STALE_DB,
    backup::CLUSTER,
    Flag::switch("deletes-only", "List only deletions"),
    Flag::text(
        "kubernetes-namespace",
        "With the API server's prefix, such as /registry/, select only this namespace's objects",
    ),
    Flag::new(
        "match",
        Kind::List,
        "",
        "With --prefix, select only keys that match one of these comma-separated patterns; * \
         matches anything",
    ),
    PREFIX,
    QUOTED,
    Flag::text(
        "since",
        "Start at this time, such as 2026-01-31T13:45:00Z, or this long ago, such as 2h (backups \
         only)",
    ),
    Flag::new("since-revision", Kind::Uint, "0", "Start at this revision"),
    Flag::text(
        "timeline",
        "Search this timeline in `backup list` (default: the newest)",
    ),
    Flag::switch(
        "values",
        "Print the written and deleted values; implies --all",
    ),
    Flag::text(
        "wal-dir",
        "Path to the WAL directory, if it is not in the data directory",
    ),
];

/// The position of a replay that has no checkpoint.
const LOG_START: (Index, Term) = (Index(0), Term(0));

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let query = parse_query(arguments)?;
    let format = arguments.text("write-out");
    let is_json = match Format::parse(format)? {
        Format::Simple | Format::Table => false,
        Format::Json => true,
        Format::Fields => return Err(Failure::unsupported_format(format)),
    };
    let summarizes = query.keys.is_prefix && !query.with_values && !arguments.is_set("all");
    let mut tracer = Tracer::new(query, ChangeList::new(is_json, summarizes));
    let location = &arguments.positional[0];
    let traced = match find_member_directory(Path::new(location)) {
        Some(member) => {
            reject_flags(arguments, &["cluster", "since", "timeline"], "a backup")?;
            trace_member(&member, arguments, &mut tracer)
        }
        None if snapshot_file::is_given(arguments) => {
            let flags = ["cluster", "since", "timeline"];
            reject_flags(arguments, &flags, "an automatic backup")?;
            let wal = WalChoice::from_flag(arguments.text("wal-dir"));
            let state = snapshot_file::load(&Options::new(location, arguments, wal))?;
            tracer.trace_checkpoint(&state, None)
        }
        None => {
            reject_flags(arguments, &["wal-dir"], "a data directory")?;
            backup::history::trace(arguments, &mut tracer)
        }
    };
    // The changes that precede a damaged file are still worth listing.
    if traced.is_ok() || tracer.has_searched() {
        return traced.and(tracer.finish());
    }
    traced
}

fn parse_query(arguments: &Arguments) -> Result<Query, Failure> {
    let mut keys = key_argument::parse(arguments)?;
    let patterns = arguments.list("match").into_iter();
    keys.patterns = patterns.map(String::into_bytes).collect();
    let namespace = arguments.text("kubernetes-namespace");
    keys.namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
    keys.validate().map_err(Failure::arguments)?;
    let since = Some(arguments.text("since")).filter(|text| !text.is_empty());
    let since = since.map(|text| backup::parse_time("--since", text));
    Ok(Query {
        keys,
        deletes_only: arguments.is_set("deletes-only"),
        with_values: arguments.is_set("values"),
        since: since.transpose()?,
        since_revision: arguments
            .uint("since-revision")
            .try_into()
            .unwrap_or(i64::MAX),
    })
}

/// Returns the `member` directory if `location` is a data directory, or a copy of its `member`.
fn find_member_directory(location: &Path) -> Option<PathBuf> {
    let mut candidates = [location.join("member"), location.to_owned()].into_iter();
    candidates.find(|it| it.join("snap").is_dir() || it.join("wal").is_dir())
}

fn trace_member(member: &Path, arguments: &Arguments, tracer: &mut Tracer) -> Result<(), Failure> {
    let wal = match arguments.text("wal-dir") {
        "" => member.join("wal"),
        given => files::resolve(given)?,
    };
    if files::segments(&wal).is_ok_and(|segments| segments.is_empty()) {
        let wal = wal.display();
        return Err(Failure::general(format!(
            "found no WAL in {wal}; specify its directory with --wal-dir"
        )));
    }
    let mut checkpoint = read_checkpoint(&member.join("snap/db"), arguments)?;
    // Only a replayed entry has a user and a cause, so start as early as possible.
    checkpoint.take_if(|it| it.follows_from(&wal));
    let start = checkpoint.as_ref().map_or(LOG_START, |it| it.last_entry);
    let bytes = checkpoint.as_ref().map(|it| it.bytes.clone());
    let replayed = wal_replay::replay_with(bytes, start, &wal, |replay, entry| {
        if replay.index() == start.0 {
            let traced = tracer.trace_checkpoint(replay, None);
            traced.map_err(|failure| failure.message)?;
        }
        replay.apply(entry)?;
        let traced = tracer.trace_entry(replay, entry, None);
        Ok(traced.map_err(|failure| failure.message)?)
    });
    let replayed = replayed.map_err(|error| {
        Failure::general(format!(
            "cannot replay the WAL in {}: {error}",
            wal.display()
        ))
    })?;
    match (replayed, checkpoint) {
        (Some(replayed), _) if tracer.last_entry() > replayed.committed => note(
            "Warning: the WAL does not record that the last of these changes was committed; check \
             the key in the cluster",
        ),
        (None, Some(checkpoint)) => {
            let replay = checkpoint.load().map_err(Failure::general)?;
            tracer.trace_checkpoint(&replay, None)?;
        }
        _ => {}
    }
    Ok(())
}

/// A member's `db` file.
struct Checkpoint {
    bytes: Bytes,
    last_entry: (Index, Term),
}

impl Checkpoint {
    fn load(&self) -> Result<Replay, Box<dyn Error>> {
        let content = Some(self.bytes.clone().into());
        Ok(Replay::begin(
            content,
            lease::Config::default(),
            usize::MAX,
        )?)
    }

    /// Returns whether the WAL alone reproduces this checkpoint. It does not once a segment has
    /// been purged, or if the member was restored.
    fn follows_from(&self, wal: &Path) -> bool {
        let (index, _) = self.last_entry;
        let replayed = wal_replay::replay_with(None, LOG_START, wal, |replay, entry| {
            if entry.index <= index.0 {
                replay.apply(entry)?;
            }
            Ok(())
        });
        let state = replayed.ok().flatten().map(|it| it.state);
        let found = state.map(|state| (state.index(), state.fingerprint()));
        found.is_some_and(|found| {
            self.load()
                .is_ok_and(|it| found == (index, it.fingerprint()))
        })
    }
}

/// Returns `None` if the member has written no checkpoint yet.
fn read_checkpoint(path: &Path, arguments: &Arguments) -> Result<Option<Checkpoint>, Failure> {
    if matches!(path.try_exists(), Ok(false)) {
        return Ok(None);
    }
    let path = path.to_string_lossy();
    let bytes = files::read_database(&path, files::timeout(arguments)).map_err(|failure| {
        Failure::general(format!(
            "{}; for a running member, copy member/snap and then member/wal, and read the copy",
            failure.message
        ))
    })?;
    let mut progress = Progress::begin("reading the checkpoint", Unit::Bytes, bytes.len() as u64);
    let opened = Backup::open(bytes.clone(), &mut progress);
    let opened = opened.map_err(|error| Failure::general(format!("{path}: {error}")))?;
    let last_entry = opened.last_entry();
    Ok(Some(Checkpoint { bytes, last_entry }))
}
