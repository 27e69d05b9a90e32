//! Reads an ELF binary and its shared libraries, so that the binary can run in a container that has
//! no other files.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::error::Error;

/// An executable and its shared libraries. A static executable has none.
#[derive(Debug)]
pub(crate) struct Binary {
    pub(crate) content: Vec<u8>,
    /// The OCI name of the CPU architecture: `amd64` or `arm64`.
    pub(crate) architecture: &'static str,
    /// Each shared library's path, without the leading slash, and its content.
    pub(crate) libraries: Vec<(String, Vec<u8>)>,
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|error| Error::Read {
        path: path.to_owned(),
        error,
    })
}

impl Binary {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let content = read(path)?;
        let architecture =
            architecture(&content).ok_or_else(|| Error::NotExecutable(path.to_owned()))?;
        Ok(Self {
            libraries: libraries(path)?,
            content,
            architecture,
        })
    }
}

/// Returns the OCI architecture name from an ELF header, or `None` for an unsupported file.
fn architecture(content: &[u8]) -> Option<&'static str> {
    match (content.get(..4)?, content.get(18..20)?) {
        (b"\x7fELF", [0x3e, 0]) => Some("amd64"),
        (b"\x7fELF", [0xb7, 0]) => Some("arm64"),
        _ => None,
    }
}

fn libraries(path: &Path) -> Result<Vec<(String, Vec<u8>)>, Error> {
    let output = Command::new("ldd").arg(path).output();
    let output = output.map_err(|error| Error::Read {
        path: "ldd".into(),
        error,
    })?;
    if !output.status.success() {
        // `ldd` fails on a static binary, which needs no libraries.
        return Ok(Vec::new());
    }
    let mut libraries = Vec::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        // `ldd` prints lines in three forms:
        // libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)
        // /lib64/ld-linux-x86-64.so.2 (0x…)
        // linux-vdso.so.1 (0x…)
        let (name, location) = line.split_once("=>").unwrap_or((line, line));
        if location.trim() == "not found" {
            return Err(Error::MissingLibrary {
                path: path.to_owned(),
                library: name.trim().to_owned(),
            });
        }
        let location = location.split_whitespace().next().unwrap_or_default();
        if let Some(relative_path) = location.strip_prefix('/') {
            libraries.push((relative_path.to_owned(), read(Path::new(location))?));
        }
    }
    Ok(libraries)
}
