//! Tests the guarantees of [`MmapDisk`] on real files.

use quorate_core::files::checkpoint::bolt::MemoryFile;
use quorate_core::files::checkpoint::{self, Contents, MemberRecord};
use quorate_core::files::wal::{Metadata, Options, Wal, recover};
use quorate_core::machine::node::{LogContents, Recovered};
use quorate_core::machine::replica;
use quorate_core::maintenance::offline::{Backup, RestoreObserver, RestorePlan};
use quorate_core::primitives::types::{ClusterId, Index, MemberId, WriteNumber};
use quorate_core::protocol::interface::Write;
use quorate_proto::raftpb::Entry;

use super::*;

fn disk() -> (tempfile::TempDir, MmapDisk) {
    let directory = tempfile::tempdir().unwrap();
    let disk = MmapDisk::open(directory.path().join("data")).unwrap();
    (directory, disk)
}

#[test]
fn a_new_file_is_private_allocated_and_zero() {
    let (_directory, mut disk) = disk();
    disk.make_directory("member/wal").unwrap();
    let file = disk.create("member/wal/x", 1_000_000).unwrap();
    assert_eq!(file.length(), 1_000_000);
    assert!(file.read().unwrap().iter().all(|&byte| byte == 0));
    let metadata = std::fs::metadata(disk.root().join("member/wal/x")).unwrap();
    assert_eq!(
        (metadata.len(), metadata.mode() & 0o777),
        (1_000_000, 0o600)
    );
    let mut stat = std::process::Command::new("stat");
    let fs_type = stat.args(["-f", "-c", "%T"]).arg(disk.root()).output();
    let is_hole =
        fs_type.unwrap().stdout == b"btrfs\n" && file.write_mode == WriteMode::CopyOnWrite;
    assert_eq!(
        metadata.blocks() * 512 >= 1_000_000,
        !is_hole,
        "{} blocks",
        metadata.blocks()
    );
    let metadata = std::fs::metadata(disk.root().join("member")).unwrap();
    assert_eq!(metadata.mode() & 0o777, 0o700);
}

#[test]
fn map_sees_later_writes_and_outlives_the_file() {
    let (_directory, mut disk) = disk();
    let mut file = disk.create("x", 4096).unwrap();
    let map = file.read().unwrap();
    file.write_at(100, b"hello").unwrap();
    assert_eq!(map.slice(100..105), "hello");
    disk.remove("x").unwrap();
    drop(file);
    assert_eq!(map.slice(100..105), "hello");
    assert_eq!(disk.open("x").unwrap_err().kind, DiskErrorKind::NotFound);
}

#[test]
fn replacing_a_file_leaves_its_maps_alone() {
    let (_directory, mut disk) = disk();
    let mut file = disk.create("x", 10).unwrap();
    file.write_at(0, b"old").unwrap();
    let map = file.read().unwrap();
    let new = disk.create("x", 20).unwrap();
    assert_eq!((&map[..3], new.read().unwrap().len()), (&b"old"[..], 20));
}

#[test]
fn truncate_extends_with_zeros_and_shortens() {
    let (_directory, mut disk) = disk();
    let mut file = disk.create("x", 0).unwrap();
    assert!(file.read().unwrap().is_empty());
    file.write_at(2, b"abc").unwrap();
    file.truncate(9).unwrap();
    assert_eq!(file.read().unwrap(), &b"\0\0abc\0\0\0\0"[..]);
    file.truncate(4).unwrap();
    file.sync().unwrap();
    assert_eq!(file.length(), 4);
    assert_eq!(disk.open("x").unwrap().read().unwrap(), &b"\0\0ab"[..]);
}

#[test]
#[cfg(target_os = "linux")]
fn without_syncs_never_calls_fsync() {
    let (directory, disk) = disk();
    // Neither `/dev/null` nor `/proc/self` supports fsync, so syncing these links succeeds only if
    // the fsync is skipped.
    std::os::unix::fs::symlink("/dev/null", disk.root().join("file")).unwrap();
    std::os::unix::fs::symlink("/proc/self", disk.root().join("directory")).unwrap();
    let mut synced = disk.clone();
    assert!(synced.open("file").unwrap().sync().is_err());
    assert!(synced.sync_directory("directory").is_err());
    let mut unsynced = disk.without_syncs();
    unsynced.open("file").unwrap().sync().unwrap();
    unsynced.sync_directory("directory").unwrap();
    unsynced.create("new", 10).unwrap().sync().unwrap();
    drop(directory);
}

#[test]
fn names_are_listed_in_order_and_a_missing_directory_is_empty() {
    let (_directory, mut disk) = disk();
    for name in ["b", "a", "c"] {
        disk.create(name, 0).unwrap();
    }
    disk.make_directory("d/e").unwrap();
    disk.rename("c", "0").unwrap();
    disk.sync_directory("").unwrap();
    assert_eq!(disk.list("").unwrap(), ["0", "a", "b", "d"]);
    assert!(disk.list("missing").unwrap().is_empty());
    assert!(disk.remove("d").is_err());
    disk.remove("d/e").unwrap();
    disk.remove("d").unwrap();
}

#[test]
fn data_directory_is_locked_until_the_disk_is_dropped() {
    let (directory, disk) = disk();
    let path = directory.path().join("data");
    let error = MmapDisk::open(&path).unwrap_err();
    assert_eq!(error.kind, DiskErrorKind::Locked);
    assert!(error.path.ends_with("data"), "{}", error.path);
    drop(disk);
    MmapDisk::open(&path).unwrap();
}

#[test]
fn etcds_lock_on_the_database_is_respected_and_taken() {
    let (directory, mut disk) = disk();
    disk.make_directory("member/snap").unwrap();
    disk.create("member/snap/new", 10).unwrap();
    disk.rename("member/snap/new", DATABASE).unwrap();
    let database = disk.root().join(DATABASE);
    let etcd = File::open(&database).unwrap();
    assert!(etcd.try_lock().is_err(), "the rename must take the lock");
    // Replacing the database locks the new file and unlocks the old one.
    disk.create("member/snap/new", 20).unwrap();
    disk.rename("member/snap/new", DATABASE).unwrap();
    assert!(File::open(&database).unwrap().try_lock().is_err());
    etcd.try_lock().unwrap();

    drop(disk);
    let etcd = File::open(&database).unwrap();
    etcd.try_lock().unwrap();
    let error = MmapDisk::open(directory.path().join("data")).unwrap_err();
    assert_eq!(
        (error.kind, error.path.as_str()),
        (DiskErrorKind::Locked, DATABASE)
    );
}

/// NFSv4 grants an exclusive lock only on a file that is open for writing, so such a file must not
/// be opened read-only.
#[cfg(target_os = "linux")]
#[test]
fn every_file_that_is_locked_for_writing_is_open_for_writing() {
    let (directory, mut disk) = disk();
    disk.make_directory("member/snap").unwrap();
    disk.make_directory("member/wal").unwrap();
    disk.create("member/snap/new", 10).unwrap();
    disk.rename("member/snap/new", DATABASE).unwrap();
    let segment = disk.create("member/wal/0.wal", 10).unwrap();
    assert_eq!(writable_locks(disk.root()), [DATABASE, "member/wal/0.wal"]);
    drop((disk, segment));
    let disk = MmapDisk::open(directory.path().join("data")).unwrap();
    assert_eq!(writable_locks(disk.root()), [DATABASE]);
}

/// Returns the files under `root` that this process has write-locked, and asserts that each is open
/// for writing.
#[cfg(target_os = "linux")]
fn writable_locks(root: &Path) -> Vec<String> {
    let mut locked = Vec::new();
    for descriptor in std::fs::read_dir("/proc/self/fd").unwrap() {
        let descriptor = descriptor.unwrap();
        // Skip a descriptor that no longer exists. Other tests run concurrently in this process,
        // and can close their descriptors at any time.
        let Ok(path) = std::fs::read_link(descriptor.path()) else {
            continue;
        };
        let (Ok(name), true) = (path.strip_prefix(root), path.is_file()) else {
            continue;
        };
        let fdinfo = Path::new("/proc/self/fdinfo").join(descriptor.file_name());
        let fdinfo = std::fs::read_to_string(fdinfo).unwrap();
        if !fdinfo
            .lines()
            .any(|line| line.starts_with("lock:") && line.contains("WRITE"))
        {
            continue;
        }
        let flags = fdinfo.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = i32::from_str_radix(flags.unwrap().trim(), 8).unwrap();
        assert_eq!(flags & libc::O_ACCMODE, libc::O_RDWR, "{name:?}: {fdinfo}");
        locked.push(name.to_str().unwrap().to_owned());
    }
    locked.sort();
    locked
}

#[test]
fn a_segment_is_locked_as_long_as_it_is_open() {
    let (_directory, mut disk) = disk();
    let file = disk
        .create("0000000000000000-0000000000000000.wal", 10)
        .unwrap();
    let error = disk
        .open("0000000000000000-0000000000000000.wal")
        .unwrap_err();
    assert_eq!(
        (error.kind, error.operation),
        (DiskErrorKind::Locked, "lock")
    );
    drop(file);
    disk.open("0000000000000000-0000000000000000.wal").unwrap();
}

#[test]
fn locks_are_released_although_a_descriptor_or_a_map_survives() {
    let (directory, mut disk) = disk();
    let segment = disk.create("0.wal", 10).unwrap();
    let _survivors = (
        segment.read().unwrap(),
        disk.locks.directory.try_clone().unwrap(),
    );
    drop((disk, segment));
    let mut disk = MmapDisk::open(directory.path().join("data")).unwrap();
    disk.open("0.wal").unwrap();
}

#[test]
fn wal_is_written_and_recovered_on_real_files() {
    let (_directory, mut disk) = disk();
    disk.make_directory("member").unwrap();
    let options = Options {
        segment_bytes: 100_000,
        ..Options::default()
    };
    let metadata = Metadata {
        member: MemberId(7),
        cluster: ClusterId(8),
    };
    let mut wal = Wal::create(disk.clone(), options.clone(), metadata).unwrap();
    let entry = |index| Entry::normal(1, index, Bytes::from(vec![index as u8; 3000]));
    for index in 1..=200 {
        let write = Write {
            number: WriteNumber(index),
            entries: vec![entry(index)],
            hard_state: None,
            snapshot: None,
            must_sync: true,
            ..Write::default()
        };
        wal.append(&write).unwrap();
        if index % 10 == 0 {
            wal.sync().unwrap();
        }
        if let Some(request) = wal.needs_segment() {
            let mut file = disk.create(&request.path, request.length).unwrap();
            file.sync().unwrap();
            wal.supply_segment(file);
        }
    }
    assert!(wal.segment_count() > 5);
    for name in disk.list("member/wal").unwrap() {
        let error = disk.open(&format!("member/wal/{name}")).unwrap_err();
        assert_eq!(error.kind, DiskErrorKind::Locked, "{name}");
    }
    assert_eq!(
        wal.read_entries(Index(50), Index(51), u64::MAX).unwrap(),
        [entry(50), entry(51)]
    );
    drop(wal);
    let recovered = recover(disk, options).unwrap();
    assert_eq!(recovered.entries, (1..=200).map(entry).collect::<Vec<_>>());
    assert_eq!((recovered.metadata, recovered.repair), (metadata, None));
}

#[test]
#[cfg(target_os = "linux")]
fn released_map_keeps_its_contents() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let content: Vec<u8> = (0..3_000_000_u32).map(|number| number as u8).collect();
    std::fs::write(&path, &content).unwrap();
    let mapped = Mapped::new(&File::open(&path).unwrap()).unwrap();
    let bytes = mapped.bytes();
    let before = resident_bytes(&path);
    assert!(bytes == content);
    assert!(
        resident_bytes(&path) > before,
        "reading must make pages resident"
    );
    mapped.release();
    assert_eq!(resident_bytes(&path), 0);
    assert!(bytes == content);
    std::fs::write(&path, b"").unwrap();
    let empty = Mapped::new(&File::open(&path).unwrap()).unwrap();
    empty.release();
    assert!(empty.bytes().is_empty());
}

#[test]
#[cfg(target_os = "linux")]
fn content_that_is_read_once_takes_little_memory() {
    let (_directory, mut disk) = disk();
    let path = disk.root().join("checkpoint");
    let mut file = disk.create("checkpoint", 0).unwrap();
    let written: Vec<u8> = (0..40_000_000_u32).map(|number| number as u8).collect();
    file.write_at(0, &written).unwrap();
    let mut content = file.content().unwrap();
    let bytes = content.bytes().clone();
    let mut peak = 0;
    for (piece, expected) in bytes.chunks(1_000_000).zip(written.chunks(1_000_000)) {
        assert!(piece == expected);
        content.on_read(piece.len());
        peak = peak.max(resident_bytes(&path));
    }
    assert!((1_000_000..20_000_000).contains(&peak), "{peak} bytes");
}

/// Returns how many bytes of the file at `path` are resident (RSS) in this process, summed over all
/// memory maps of the file.
#[cfg(target_os = "linux")]
fn resident_bytes(path: &Path) -> u64 {
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let mut lines = maps.lines();
    let mut bytes = 0;
    while let Some(line) = lines.next() {
        if !line.ends_with(path.to_str().unwrap()) {
            continue;
        }
        let resident = lines.find(|line| line.starts_with("Rss:")).unwrap();
        let kilobytes = resident.split_whitespace().nth(1).unwrap();
        bytes += kilobytes.parse::<u64>().unwrap() * 1024;
    }
    bytes
}

/// A `RestoreObserver` that always makes the same decision at the last step of a restore: `true`
/// lets the restore finish, and `false` aborts it.
struct FixedVerdict(bool);

impl RestoreObserver for FixedVerdict {
    fn on_read(&mut self, _: usize) {}

    fn may_end(&mut self) -> bool {
        self.0
    }
}

#[test]
fn aborted_restore_leaves_no_wal() {
    for may_end in [false, true] {
        let (_directory, disk) = disk();
        let file = MemoryFile::default();
        let written = checkpoint::write_database(file, &Contents::default(), std::iter::empty());
        let checkpoint_data = Bytes::from(written.unwrap().0.0);
        let mut verdict = FixedVerdict(may_end);
        let backup = Backup::open(checkpoint_data, &mut verdict).unwrap();
        let plan = RestorePlan {
            members: vec![MemberRecord {
                id: MemberId(7),
                ..MemberRecord::default()
            }],
            own: Metadata {
                member: MemberId(7),
                cluster: ClusterId(8),
            },
            log: Options::default(),
            bumped: None,
        };
        let restored = backup.restore(disk.clone(), &plan, &mut verdict);
        assert_eq!(restored.is_ok(), may_end, "{restored:?}");
        let logs = disk.list("member/wal").unwrap();
        assert_eq!(logs.len(), usize::from(may_end), "{logs:?}");
    }
}

/// Returns how many bytes of the files under `directory` are resident in this process's memory
/// mappings.
#[cfg(target_os = "linux")]
fn mapped_bytes(directory: &Path) -> u64 {
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let directory = directory.to_str().unwrap();
    let mut is_below = false;
    let mut kibibytes = 0;
    for line in maps.lines() {
        if let Some(resident) = line.strip_prefix("Rss:").filter(|_| is_below) {
            let number = resident.trim().trim_end_matches(" kB").parse::<u64>();
            kibibytes += number.unwrap();
        } else if line.starts_with(|first: char| first.is_ascii_hexdigit()) && line.contains('-') {
            is_below = line.contains(directory);
        }
    }
    kibibytes * 1024
}

#[test]
#[cfg(target_os = "linux")]
fn recovered_wal_pages_are_released_after_the_next_batch() {
    use replica::{Opened, Replica, Work};

    const METADATA: Metadata = Metadata {
        member: MemberId(1),
        cluster: ClusterId(7),
    };
    const PAYLOAD_BYTES: usize = 1 << 20;
    let directory = tempfile::tempdir().unwrap();
    let open = || {
        let disk = MmapDisk::open(directory.path().join("data")).unwrap();
        let options = Options {
            segment_bytes: 4 << 20,
            ..Options::default()
        };
        replica::open(disk, options).unwrap()
    };
    let append = |replica: &mut Replica<MmapDisk>, index: u64| {
        let payload = Bytes::from(vec![7; PAYLOAD_BYTES]);
        let write = Write {
            number: WriteNumber(index),
            entries: vec![Entry::normal(1, index, payload)],
            must_sync: true,
            ..Write::default()
        };
        let mut inputs = Vec::new();
        replica.append(&mut vec![Work::Append(write)]).unwrap();
        replica.finish_batch(&mut inputs).unwrap();
    };
    let Opened::Empty(vacant) = open() else {
        panic!("the directory is new")
    };
    let mut replica = vacant.begin(METADATA).unwrap();
    append(&mut replica, 1);
    replica.close().unwrap();

    let (Opened::Begun(mut found) | Opened::Ready(mut found)) = open() else {
        panic!("the directory contains a WAL")
    };
    let read = |entries: &[Entry]| entries[0].data.as_ref().unwrap().iter().all(|it| *it == 7);
    assert!(read(&found.log.entries));
    assert!(mapped_bytes(directory.path()) >= PAYLOAD_BYTES as u64);
    append(&mut found.replica, 2);
    assert_eq!(mapped_bytes(directory.path()), 0);
    assert!(
        read(&found.log.entries),
        "released pages must be readable again"
    );
}

/// Writes a checkpoint that contains one large value, and returns the store recovered from it.
fn recover_with_value(disk: &mut MmapDisk, value: &[u8]) -> quorate_core::store::mvcc::View {
    let mut store = quorate_core::store::mvcc::Store::new();
    store
        .begin()
        .put(b"key", value, quorate_core::primitives::types::LeaseId(0));
    let rows = store.view().history((0, 0), 1).unwrap().into_iter();
    replica::prepare(disk).unwrap();
    let file = disk.create(DATABASE, 0).unwrap();
    let (file, _) = checkpoint::write_database(file, &Contents::default(), rows).unwrap();
    let checkpoint_data = Some(file.content().unwrap());
    let recovered =
        Recovered::from_disk(checkpoint_data, LogContents::default(), Default::default());
    recovered.unwrap().view()
}

#[test]
fn file_backed_value_survives_unlinking_its_file() {
    let (_directory, mut disk) = disk();
    let view = recover_with_value(&mut disk, &[7; 5_000]);
    disk.remove(DATABASE).unwrap();
    assert_eq!(view.get(b"key").unwrap().unwrap().value, [7; 5_000][..]);
}

#[test]
fn corrupt_file_backed_value_fails_the_hash_and_the_read() {
    let (_directory, mut disk) = disk();
    let view = recover_with_value(&mut disk, &[7; 5_000]);
    let mut file = disk.open(DATABASE).unwrap();
    let at = file
        .read()
        .unwrap()
        .windows(99)
        .position(|it| it == [7; 99]);
    file.write_at(at.unwrap() as u64 + 50, &[8]).unwrap();
    let damage = view.find_damaged_value().unwrap();
    assert_eq!(damage.offset, at.map(|at| at as u64));
    let hashed = view.hash_kv(quorate_core::primitives::types::Revision(0));
    assert_eq!(
        hashed.map_err(|it| it.to_string().ends_with(&damage.to_string())),
        Err(true)
    );
    let error = view.get(b"key").unwrap_err();
    assert!(
        error
            .message()
            .contains("value of revision 2 has changed on the disk")
    );
}

/// The test runs itself again in a child process. The child acts as the member, and receives the
/// SIGBUS.
#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn truncated_mapped_file_is_named_in_the_fatal_log() {
    use std::os::unix::process::ExitStatusExt as _;
    const DIRECTORY: &str = "DIRECTORY_OF_THE_MEMBER";
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        crate::telemetry::log::init(&crate::config::LogConfig::default()).unwrap();
        sigbus::install_handler().unwrap();
        let mut disk = MmapDisk::open(directory).unwrap();
        let view = recover_with_value(&mut disk, &[7; 5_000]);
        let map = disk.map(DATABASE).unwrap();
        disk.open(DATABASE).unwrap().truncate(0).unwrap();
        eprintln!("{}", view.find_damaged_value().unwrap());
        std::hint::black_box(map.bytes()[0]);
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().canonicalize().unwrap().join("a member");
    let member = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--nocapture", "truncated_mapped_file_is_named"])
        .env(DIRECTORY, &data)
        .current_dir(directory.path())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&member.stderr);
    let line = format!(
        "{}: the storage device failed",
        data.join(DATABASE).display()
    );
    assert!(stderr.contains(&line), "{stderr}");
    assert!(
        stderr.contains("cannot be read from the disk"),
        "a value must raise no signal"
    );
    assert_eq!(member.status.signal(), Some(libc::SIGBUS));
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(64))]

    #[test]
    fn a_file_holds_what_was_written_and_zeros_elsewhere(
        steps in proptest::collection::vec((0..6_u8, 0..12_000_usize, 1..5_000_usize), 1..12),
    ) {
        let (_directory, disk) = disk();
        let mut disk = disk.without_syncs();
        let (mut file, mut model) = (disk.create("file", 10_000).unwrap(), vec![0; 10_000]);
        for (kind, at, len) in steps {
            match kind {
                0 => file = disk.open("file").unwrap(),
                1 => {
                    file.truncate(at as u64).unwrap();
                    model.resize(at, 0);
                }
                byte => {
                    file.write_at(at as u64, &vec![byte; len]).unwrap();
                    model.resize(model.len().max(at + len), 0);
                    model[at..at + len].fill(byte);
                }
            }
            assert!(std::fs::read(disk.root().join("file")).unwrap() == model);
        }
    }
}

#[test]
fn locked_segment_can_be_mapped_and_the_map_survives_unlinking() {
    let (_directory, mut disk) = disk();
    let mut file = disk.create("0.wal", 4).unwrap();
    file.write_at(0, b"data").unwrap();
    assert_eq!(disk.open("0.wal").unwrap_err().kind, DiskErrorKind::Locked);
    let mut content = disk.map("0.wal").unwrap();
    drop(file);
    disk.remove("0.wal").unwrap();
    content.release();
    assert_eq!(content.bytes(), &b"data"[..]);
    assert_eq!(disk.map("0.wal").unwrap_err().kind, DiskErrorKind::NotFound);
}

#[test]
fn replaced_checkpoint_is_not_truncated_while_a_value_uses_it() {
    let (_directory, mut disk) = disk();
    disk.make_directory("member/snap").unwrap();
    let path = disk.root().join(DATABASE);
    std::fs::write(&path, [1; 100_000]).unwrap();
    let value = disk.map(DATABASE).unwrap().bytes().slice(99_000..);
    let other = disk.locate(DATABASE).open_to_lock().unwrap();
    disk.remove(DATABASE).unwrap();
    truncate_gradually(&other);
    assert_eq!(value, [1; 1_000][..]);
}
