//! Checks that a CycloneDX SBOM lists every crate that cargo-auditable recorded in a binary.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use crate::binary;
use crate::error::Error;

pub(crate) fn check(binary: &Path, sbom: &Path) -> Result<(), Error> {
    let audit_info =
        auditable_info::audit_info_from_file(binary, auditable_info::Limits::default());
    let audit_info = audit_info.map_err(|error| Error::NoAuditData {
        path: binary.to_owned(),
        error: error.to_string(),
    })?;
    let listed = parse_components(&binary::read(sbom)?)
        .ok_or_else(|| Error::InvalidSbom(sbom.to_owned()))?;
    let crates = audit_info.packages.iter();
    let crates: BTreeSet<_> = crates
        .map(|it| format!("{} {}", it.name, it.version))
        .collect();
    let missing: Vec<_> = crates.difference(&listed).cloned().collect();
    if !missing.is_empty() {
        return Err(Error::MissingCrates {
            path: sbom.to_owned(),
            crates: missing,
        });
    }
    println!(
        "{}: all {} crates are listed in {}",
        binary.display(),
        crates.len(),
        sbom.display()
    );
    Ok(())
}

/// Returns `"<name> <version>"` for the SBOM's root component and all its dependencies, or `None`
/// if the SBOM is malformed.
fn parse_components(sbom: &[u8]) -> Option<BTreeSet<String>> {
    let sbom: Value = serde_json::from_slice(sbom).ok()?;
    let components = sbom["components"].as_array()?.iter();
    components
        .chain([&sbom["metadata"]["component"]])
        .map(|it| {
            Some(format!(
                "{} {}",
                it["name"].as_str()?,
                it["version"].as_str()?
            ))
        })
        .collect()
}
