//! Checks of the repository itself. They only read its files, so no source change rebuilds them.

mod docs;
mod entry_points;
mod features;
mod imports;
mod layers;
mod tokens;
mod workspace;

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).unwrap().to_owned()
}
