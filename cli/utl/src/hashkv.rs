//! `hashkv`: computes the `HashKV` of a database file without modifying the file.

use bytes::Bytes;
use quorate_core::files::checkpoint;
use quorate_core::primitives::types::Revision;
use quorate_core::store::mvcc::{HashKv, Store};
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_proto::errors;

use crate::failure::{Failure, integrity_error};
use crate::files;
use crate::output::{Cell, Format};
use crate::snapshot_file::{self, ALLOW_STALE_DB, Options, WalChoice};

pub(crate) const FLAGS: &[Flag] = &[
    ALLOW_STALE_DB,
    Flag::new(
        "rev",
        Kind::Int,
        "0",
        "maximum revision to hash (default: latest revision)",
    ),
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let file = &arguments.positional[0];
    let format = Format::parse(arguments.text("write-out"));
    files::stat(file)?;
    let format = format?;
    let options = Options::new(file, arguments, WalChoice::AdjacentIfStale);
    let database = snapshot_file::read_database(&options)?;
    let hash = hash_database(database, Revision(arguments.int("rev")))?;
    let (revision, compacted) = (hash.hash_revision.0, hash.compact_revision.0);
    format.print(&[
        Cell::new(["HASH", "Hash", "hash"], hash.hash),
        Cell::new(["HASH REVISION", "Hash revision", "hashRevision"], revision),
        Cell::new(
            ["COMPACT REVISION", "Compact revision", "compactRevision"],
            compacted,
        ),
    ]);
    Ok(())
}

/// Returns the KV hash of a database file at `revision`, where 0 means the latest revision.
pub(crate) fn hash_database(database: Bytes, revision: Revision) -> Result<HashKv, Failure> {
    let loaded = checkpoint::load(database).map_err(integrity_error)?;
    let (scheduled, finished) = (
        loaded.contents.scheduled_compact,
        loaded.contents.finished_compact,
    );
    let (mut store, _) =
        Store::restore(loaded.rows, scheduled, finished).map_err(integrity_error)?;
    while store.is_compacting() {
        store.compact_step(usize::MAX);
    }
    store
        .view()
        .hash_kv(revision)
        .map_err(|error| Failure::general(errors::without_prefix(&error.to_string())))
}
