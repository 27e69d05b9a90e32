//! `snapshot status`: verifies a snapshot file and prints its hash, revision, key count and size.

use quorate_core::offline;
use quorate_etcd_cli::cobra::Arguments;
use quorate_etcd_cli::table::size;

use crate::failure::Failure;
use crate::output::{Cell, Format};
use crate::{files, log};

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let [file] = arguments.positional.as_slice() else {
        return Err(Failure::arguments(
            "snapshot status requires exactly one argument",
        ));
    };
    files::stat(file)?;
    let format = Format::parse(arguments.text("write-out"))?;
    let database = files::read_database(file, files::timeout(arguments))?;
    let status = offline::status(database).map_err(|error| integrity_error(&error))?;
    format.print(&[
        Cell {
            column: "HASH",
            field: "Hash",
            json: "hash",
            display: format!("{:x}", status.hash),
            value: status.hash.to_string(),
        },
        Cell {
            column: "REVISION",
            field: "Revision",
            json: "revision",
            display: status.revision.to_string(),
            value: status.revision.to_string(),
        },
        Cell {
            column: "TOTAL KEYS",
            field: "Keys",
            json: "totalKey",
            display: status.keys.to_string(),
            value: status.keys.to_string(),
        },
        Cell {
            column: "TOTAL SIZE",
            field: "Size",
            json: "totalSize",
            display: size(status.bytes),
            value: status.bytes.to_string(),
        },
        Cell {
            column: "VERSION",
            field: "Version",
            json: "version",
            display: status.version.clone(),
            value: log::json_string(&status.version),
        },
    ]);
    Ok(())
}

/// Reports a corrupt snapshot in etcdutl's wording. The error count is always 1, because
/// verification stops at the first error.
pub(crate) fn integrity_error(error: &impl std::fmt::Display) -> Failure {
    Failure::general(format!(
        "snapshot file integrity check failed. 1 errors found.\n{error}"
    ))
}
