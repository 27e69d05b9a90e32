//! `quorate-release` builds a release's OCI container image without a container engine, and checks
//! the release's SBOMs (software bills of materials). `ci/release.sh` runs it.
//!
//! To build the container image, the tool puts the binaries into a root filesystem (module
//! `layer`), adds the OCI configuration, manifest and index (module `image`), and writes the result
//! as a tar archive.
#![forbid(unsafe_code)]

mod binary;
mod error;
mod image;
mod layer;
mod sbom;
mod tag;

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::binary::Binary;
use crate::error::Error;
use crate::layer::Layer;

/// Builds and checks Quorate's release artifacts.
#[derive(Debug, Parser)]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Image(Image),
    /// Checks that a CycloneDX SBOM lists every crate in a binary
    Crates {
        /// Binary built with cargo-auditable
        program: PathBuf,
        /// CycloneDX SBOM in JSON format
        list: PathBuf,
    },
}

/// Writes an OCI image archive with the same paths, ports and command as etcd's image
#[derive(Debug, Args)]
struct Image {
    /// Directory that contains quorate, quoratectl, quorateutl, and quorate-sim with its helpers
    #[arg(long, value_name = "DIR")]
    binaries: PathBuf,
    /// Path of the tar archive to write
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// Release version, also used as the image tag
    #[arg(long)]
    version: String,
    /// etcd version that the server reports; adds a tag for kubeadm and etcd-operator
    #[arg(long, value_name = "VERSION")]
    etcd_version: Option<String>,
    /// Git commit that the binaries were built from
    #[arg(long)]
    revision: String,
    /// Commit time in Unix seconds, used as the timestamp of the image and all its files
    #[arg(long, value_name = "SECONDS")]
    created: u32,
}

/// Each binary's name, and the name of the etcd binary that it replaces.
const BINARIES: [(&str, Option<&str>); 6] = [
    ("quorate", Some("etcd")),
    ("quoratectl", Some("etcdctl")),
    ("quorateutl", Some("etcdutl")),
    ("quorate-sim", None),
    ("quorate-sim-chaos", None),
    ("quorate-sim-real", None),
];

fn main() -> ExitCode {
    let result = match Options::parse().command {
        Command::Image(options) => build_image(&options),
        Command::Crates { program, list } => sbom::check(&program, &list),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn build_image(options: &Image) -> Result<(), Error> {
    let mut tags = vec![options.version.clone()];
    if let Some(etcd_version) = &options.etcd_version {
        let tag = tag::etcd_tag(etcd_version, &options.version);
        tags.push(tag.ok_or_else(|| Error::InvalidVersions {
            etcd_version: etcd_version.clone(),
            version: options.version.clone(),
        })?);
    }

    let binaries = BINARIES
        .iter()
        .map(|(name, _)| Binary::read(&options.binaries.join(name)))
        .collect::<Result<Vec<_>, _>>()?;
    let architecture = binaries[0].architecture;
    if binaries.iter().any(|it| it.architecture != architecture) {
        return Err(Error::MixedArchitectures);
    }

    let mut layer = Layer::default();
    layer.add_base_files();
    for ((name, etcd_name), binary) in BINARIES.iter().zip(binaries) {
        for (path, library) in binary.libraries {
            layer.add_executable(&path, library);
        }
        let path = format!("usr/local/bin/{}", etcd_name.unwrap_or(name));
        layer.add_executable(&path, binary.content);
        if etcd_name.is_some() {
            layer.add_hard_link(&format!("usr/local/bin/{name}"), &path);
        }
    }

    let metadata = image::ImageMetadata {
        architecture,
        version: &options.version,
        tags: &tags,
        revision: &options.revision,
        created: options.created,
    };
    let write_error = |error| Error::Write {
        path: options.output.clone(),
        error,
    };
    write_atomically(&options.output, &layer, &metadata).map_err(write_error)
}

/// Writes the image to a temporary file and renames it, so that a failure leaves no partial image
/// at `output`.
fn write_atomically(
    output: &Path,
    layer: &Layer,
    metadata: &image::ImageMetadata<'_>,
) -> io::Result<()> {
    let temporary = output.with_extension("unfinished");
    let mut file = BufWriter::new(File::create(&temporary)?);
    let written = image::write(layer, metadata, &mut file).and_then(|()| file.flush());
    match written {
        Ok(()) => std::fs::rename(&temporary, output),
        Err(error) => {
            let _ = std::fs::remove_file(&temporary);
            Err(error)
        }
    }
}
