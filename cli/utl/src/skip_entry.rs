//! `skip-entry`: replaces a Raft log entry that this version cannot apply with a no-op. etcdutl has
//! no such command.
//!
//! The entry keeps its index and term. An entry that can be applied is never modified, so a wrong
//! index is harmless, and the command is idempotent.

use bytes::Bytes;
use quorate_core::files::wal;
use quorate_core::state::apply::entry;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_proto::raftpb::{Entry, EntryType};

use crate::failure::Failure;
use crate::{files, log};

pub(crate) const FLAGS: &[Flag] = &[
    Flag::text("data-dir", "Path to the data directory of a stopped member").required(),
    Flag::new(
        "index",
        Kind::Uint,
        "0",
        "Raft index of the entry, from the error that the member logged when it exited",
    )
    .required(),
    crate::restore::WAL_DIR,
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let index = arguments.uint("index");
    let directory = arguments.text("data-dir");
    files::stat(directory)?;
    let mut disk = files::lock_directory(directory, files::timeout(arguments))?;
    let options = files::wal_options(arguments.text("wal-dir"))?;
    let recovered = wal::recover(disk.clone(), options.clone()).map_err(Failure::general)?;
    let found = recovered.entries.iter().find(|entry| entry.index == index);
    let mut found: Entry = found.cloned().ok_or_else(|| {
        Failure::general(format!(
            "the WAL has no entry at index {index} that remains to be applied; nothing was changed"
        ))
    })?;
    // Copy the payload out of the memory-mapped WAL. Replacing the entry requires reopening the
    // WAL's files. A reference into the mapping would prevent that, because it would keep the files
    // locked even after `recovered` is dropped.
    let content = Bytes::copy_from_slice(&found.payload());
    found.data = found.data.map(|_| content.clone());
    drop(recovered);
    let position = [
        ("index", found.index.to_string()),
        ("term", found.term.to_string()),
    ];
    if content.is_empty() {
        let message = "the entry is already a no-op; nothing was changed";
        log::line("info", message, &position);
        return Ok(());
    }
    let reason = match found.kind() {
        Ok(EntryType::EntryNormal) => entry::unsupported_reason(&content),
        _ => None,
    };
    let Some(reason) = reason else {
        return Err(Failure::general(format!(
            "refusing to skip the entry at index {index}, because this version can apply it; \
             nothing was changed"
        )));
    };
    wal::skip_entry(&mut disk, &options, &found).map_err(Failure::general)?;
    let [index, term] = position;
    let fields = [index, term, ("reason", log::json_string(reason))];
    log::line("info", "replaced the entry with a no-op", &fields);
    Ok(())
}
