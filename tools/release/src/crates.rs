//! The crates that a program was built from: those that it holds itself must be in the list that lies beside it.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use crate::error::Error;
use crate::program;

pub(crate) fn check(program: &Path, list: &Path) -> Result<(), Error> {
    let held = auditable_info::audit_info_from_file(program, auditable_info::Limits::default());
    let held = held.map_err(|error| Error::Unlisted {
        path: program.to_owned(),
        error: error.to_string(),
    })?;
    let listed = listed(&program::read(list)?).ok_or_else(|| Error::NoList(list.to_owned()))?;
    let crates = held.packages.iter();
    let crates: BTreeSet<_> = crates
        .map(|it| format!("{} {}", it.name, it.version))
        .collect();
    let lacking: Vec<_> = crates.difference(&listed).cloned().collect();
    if !lacking.is_empty() {
        return Err(Error::Lacking {
            path: list.to_owned(),
            crates: lacking,
        });
    }
    println!(
        "{}: all {} crates are listed in {}",
        program.display(),
        crates.len(),
        list.display()
    );
    Ok(())
}

/// Names and versions: of the program, and of what it is built from.
fn listed(list: &[u8]) -> Option<BTreeSet<String>> {
    let list: Value = serde_json::from_slice(list).ok()?;
    let components = list["components"].as_array()?.iter();
    components
        .chain([&list["metadata"]["component"]])
        .map(|it| {
            Some(format!(
                "{} {}",
                it["name"].as_str()?,
                it["version"].as_str()?
            ))
        })
        .collect()
}
