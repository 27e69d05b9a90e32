//! `snapshot status`: verifies a snapshot file and prints its hash, revision, key count and size.

use quorate_core::maintenance::offline;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::table::size;

use crate::failure::{Failure, integrity_error};
use crate::output::{Cell, Format};
use crate::snapshot_file::{self, ALLOW_STALE_DB, Options, WalChoice};
use crate::{files, log};

pub(crate) const FLAGS: &[Flag] = &[ALLOW_STALE_DB];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let [file] = arguments.positional.as_slice() else {
        return Err(Failure::arguments(
            "snapshot status requires exactly one argument",
        ));
    };
    files::stat(file)?;
    let format = Format::parse(arguments.text("write-out"))?;
    let options = Options::new(file, arguments, WalChoice::AdjacentIfStale);
    let database = snapshot_file::read_database(&options)?;
    let status = offline::status(database).map_err(integrity_error)?;
    let version = log::json_string(&status.version);
    format.print(&[
        Cell::new(["HASH", "Hash", "hash"], status.hash).shown_as(format!("{:x}", status.hash)),
        Cell::new(["REVISION", "Revision", "revision"], status.revision),
        Cell::new(["TOTAL KEYS", "Keys", "totalKey"], status.keys),
        Cell::new(["TOTAL SIZE", "Size", "totalSize"], status.bytes).shown_as(size(status.bytes)),
        Cell::new(["VERSION", "Version", "version"], version).shown_as(status.version),
    ]);
    Ok(())
}
