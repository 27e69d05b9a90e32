//! A program, and what it needs beside it to run where nothing else is.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::error::Error;

/// A program with the libraries that it is linked with: none, if it is static.
#[derive(Debug)]
pub(crate) struct Binary {
    pub(crate) content: Vec<u8>,
    /// In the words of container images.
    pub(crate) architecture: &'static str,
    /// Paths without the leading slash, and contents.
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

/// What the header of an ELF file says.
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
        // Static programs are none of its business.
        return Ok(Vec::new());
    }
    let mut libraries = Vec::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        // `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)`, `/lib64/ld-linux-x86-64.so.2 (0x…)`, `linux-vdso.so.1 (0x…)`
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
