//! `defrag`: rewrites a data directory's database file (`member/snap/db`) without its free pages.

use quorate_core::maintenance::offline;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::table::size;

use crate::failure::Failure;
use crate::{files, log};

pub(crate) const FLAGS: &[Flag] = &[Flag::text(
    "data-dir",
    "Required. Defragments a data directory not in use by etcd.",
)
.required()];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let directory = arguments.text("data-dir");
    defragment(directory, arguments).map_err(|failure| Failure {
        message: format!(
            "Failed to defragment etcd data[{directory}] ({})",
            failure.message
        ),
        ..failure
    })
}

fn defragment(directory: &str, arguments: &Arguments) -> Result<(), Failure> {
    let mut disk = files::lock_data_dir(directory, files::timeout(arguments))?;
    let path = log::json_string(files::database_path(directory));
    log::line("info", "defragmenting", &[("path", path.clone())]);
    let sizes = offline::defragment(&mut disk).map_err(Failure::general)?;
    let growth = i128::from(sizes.after) - i128::from(sizes.before);
    let fields = [
        ("path", path),
        ("current-db-size-bytes-diff", growth.to_string()),
        ("current-db-size-bytes", sizes.after.to_string()),
        ("current-db-size", log::json_string(size(sizes.after))),
    ];
    log::line("info", "finished defragmenting directory", &fields);
    Ok(())
}
