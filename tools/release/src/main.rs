//! quorate-release: writes the container image of a release, without a container engine, and checks its lists of crates.
//! `ci/release.sh` calls it.
//!
//! ```text
//!   programs ─► layer (what a container sees) ─► image (blobs, their digests, and what names them) ─► one tar
//! ```
#![forbid(unsafe_code)]

mod crates;
mod error;
mod image;
mod layer;
mod program;

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::error::Error;
use crate::layer::Layer;
use crate::program::Program;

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
    /// Directory that contains quorate, quoratectl and quorateutl
    #[arg(long, value_name = "DIR")]
    binaries: PathBuf,
    /// Path of the tar archive to write
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// Release version, also used as the image tag
    #[arg(long)]
    version: String,
    /// Git commit that the binaries were built from
    #[arg(long)]
    revision: String,
    /// Commit time in Unix seconds, used as the timestamp of the image and all its files
    #[arg(long, value_name = "SECONDS")]
    created: u32,
}

/// The names of etcd's programs, and ours.
const PROGRAMS: [(&str, &str); 3] = [
    ("etcd", "quorate"),
    ("etcdctl", "quoratectl"),
    ("etcdutl", "quorateutl"),
];

fn main() -> ExitCode {
    let done = match Options::parse().command {
        Command::Image(options) => make(&options),
        Command::Crates { program, list } => crates::check(&program, &list),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn make(options: &Image) -> Result<(), Error> {
    let programs = PROGRAMS
        .iter()
        .map(|(_, name)| Program::read(&options.binaries.join(name)))
        .collect::<Result<Vec<_>, _>>()?;
    let architecture = programs[0].architecture;
    if programs.iter().any(|it| it.architecture != architecture) {
        return Err(Error::Mixed);
    }

    let mut layer = Layer::default();
    layer.system();
    for ((etcds, ours), program) in PROGRAMS.iter().zip(programs) {
        for (path, library) in program.libraries {
            layer.program(&path, library);
        }
        layer.program(&format!("usr/local/bin/{etcds}"), program.content);
        layer.same(
            &format!("usr/local/bin/{ours}"),
            &format!("usr/local/bin/{etcds}"),
        );
    }

    let about = image::About {
        architecture,
        version: &options.version,
        revision: &options.revision,
        created: options.created,
    };
    let written = |error| Error::Write {
        path: options.output.clone(),
        error,
    };
    write(&options.output, &layer, &about).map_err(written)
}

/// An image that could not be written whole leaves no file that looks like one.
fn write(output: &Path, layer: &Layer, about: &image::About<'_>) -> io::Result<()> {
    let unfinished = output.with_extension("unfinished");
    let mut file = BufWriter::new(File::create(&unfinished)?);
    let written = image::write(layer, about, &mut file).and_then(|()| file.flush());
    match written {
        Ok(()) => std::fs::rename(&unfinished, output),
        Err(error) => {
            let _ = std::fs::remove_file(&unfinished);
            Err(error)
        }
    }
}
