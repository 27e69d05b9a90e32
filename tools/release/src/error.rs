//! Errors of the release tool.

use std::io;
use std::path::PathBuf;

/// A failure to build the container image or to verify an SBOM.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot write {}: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    #[error("{} is not a Linux executable for x86_64 or aarch64", .0.display())]
    NotExecutable(PathBuf),
    #[error("{} links against {library}, which is not installed on this machine", path.display())]
    MissingLibrary { path: PathBuf, library: String },
    #[error("the binaries were built for different CPU architectures")]
    MixedArchitectures,
    #[error(
        "cannot derive an image tag from --etcd-version {etcd_version:?} and --version \
         {version:?}: use MAJOR.MINOR.PATCH for both, or omit --etcd-version"
    )]
    InvalidVersions {
        etcd_version: String,
        version: String,
    },
    #[error("cannot read the cargo-auditable dependency list in {}: {error}", path.display())]
    NoAuditData { path: PathBuf, error: String },
    #[error("{} is not a CycloneDX SBOM in JSON format", .0.display())]
    InvalidSbom(PathBuf),
    #[error("the SBOM {} is missing these crates: {}", path.display(), crates.join(", "))]
    MissingCrates { path: PathBuf, crates: Vec<String> },
}
