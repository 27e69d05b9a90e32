//! The `salvage` command, which writes a snapshot from the intact parts of damaged data directories.
//! It never modifies them, because they may be the last copy of the data.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use bytes::Bytes;
use quorate_core::files::checkpoint::{DATABASE, Job};
use quorate_core::files::wal;
use quorate_core::maintenance::repair::salvage::{SalvageSource, salvage};
use quorate_core::primitives::disk::Disk as _;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_server::disk::{Mapped, MmapDisk};
use sha2::{Digest as _, Sha256};

use crate::failure::Failure;
use crate::wal_replay::disk_error;
use crate::{files, output};

const SCRATCH: &str = "rebuilt";

pub(crate) const FLAGS: &[Flag] = &[
    Flag::switch(
        "allow-unverified",
        "Write the snapshot even if parts of it could not be verified",
    ),
    Flag::text("output", "Path of the snapshot file to create").required(),
    Flag::new(
        "wal-dir",
        Kind::List,
        "",
        "WAL directories, one for each data directory, if the members use --wal-dir",
    ),
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let sources = open_sources(arguments)?;
    let target = files::resolve(arguments.text("output"))?;
    let parent = target.parent().filter(|_| !target.exists());
    let parent =
        parent.ok_or_else(|| Failure::general(format!("{} already exists", target.display())))?;
    let temporary = tempfile::tempdir_in(parent).map_err(Failure::general)?;
    let mut disk = MmapDisk::open(temporary.path()).map_err(Failure::general)?;
    disk.make_directory(SCRATCH).map_err(Failure::general)?;
    let salvaged = salvage(&sources, &mut disk, SCRATCH).map_err(Failure::general)?;

    let mut doubts: Vec<_> = salvaged.doubts.iter().map(ToString::to_string).collect();
    doubts.extend(
        sources
            .iter()
            .filter_map(|it| files::divergence(Path::new(&it.name))),
    );
    let (revision, index) = (salvaged.state.revision().0, salvaged.state.index().0);
    output::write(&format!(
        "Read the data up to revision {revision} (Raft entry {index}).\n"
    ));
    match doubts.is_empty() {
        true => output::write("Checksums confirm all of it.\n"),
        false => output::write(&format!("Could not verify:\n  {}\n", doubts.join("\n  "))),
    }
    if !doubts.is_empty() && !arguments.is_set("allow-unverified") {
        return Err(Failure::general(
            "no snapshot was written; add the data directories of other members, or pass \
             --allow-unverified",
        ));
    }
    let name = arguments.text("output");
    write_snapshot(&salvaged.state.checkpoint(), parent, &target)
        .map_err(|error| Failure::general(format!("cannot write {name}: {error}")))?;
    output::write(&format!(
        "Wrote {name}. Restore it with `quorateutl snapshot restore`.\n"
    ));
    Ok(())
}

fn open_sources(arguments: &Arguments) -> Result<Vec<SalvageSource>, Failure> {
    let (directories, wals) = (&arguments.positional, arguments.list("wal-dir"));
    if directories.is_empty() {
        return Err(Failure::arguments(
            "salvage requires at least one data directory",
        ));
    }
    if !wals.is_empty() && wals.len() != directories.len() {
        return Err(Failure::arguments(
            "--wal-dir needs one path for each data directory",
        ));
    }
    let open = |(number, name): (usize, &String)| {
        let default = Path::new(name).join(wal::Options::default().directory);
        let wal = wals.get(number).map_or(default.as_path(), Path::new);
        let segments = files::segments(wal)
            .map_err(|error| Failure::general(format!("list {}: {error}", wal.display())))?;
        let checkpoint = Path::new(name).join(DATABASE);
        let mut source = SalvageSource::default();
        source.name.clone_from(name);
        source.checkpoint = checkpoint.exists().then(|| map(&checkpoint)).transpose()?;
        source.segments = segments
            .iter()
            .map(|it| map(it))
            .collect::<Result<_, _>>()?;
        if source.checkpoint.is_none() && source.segments.is_empty() {
            return Err(Failure::general(format!(
                "{name} has neither {DATABASE} nor a WAL"
            )));
        }
        Ok(source)
    };
    directories.iter().enumerate().map(open).collect()
}

fn map(path: &Path) -> Result<Bytes, Failure> {
    let mapped = File::open(path).and_then(|file| Mapped::new(&file));
    let failed = |error| Failure::general(format!("open {}: {error}", path.display()));
    Ok(mapped.map_err(failed)?.bytes())
}

/// Writes the format of `snapshot save`: the database, followed by its SHA-256.
fn write_snapshot(
    job: &Job,
    parent: &Path,
    target: &Path,
) -> Result<(), Box<dyn std::error::Error>> {
    let (mut file, mut digest) = (tempfile::NamedTempFile::new_in(parent)?, Sha256::new());
    job.stream(&job.stream_header(drop)?, |bytes| {
        digest.update(bytes);
        file.write_all(bytes)
            .map_err(|error| disk_error("write", "a temporary file", &error))
    })?;
    file.write_all(&digest.finalize())?;
    file.as_file().sync_all()?;
    file.persist_noclobber(target)?;
    Ok(File::open(parent)?.sync_all()?)
}
