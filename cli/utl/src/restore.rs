//! `snapshot restore`: creates the data directory of a member of a new cluster from a snapshot.
//!
//! The snapshot is streamed, not held in memory: one thread copies it while another verifies its
//! SHA-256 digest. A member cannot start on the directory until both threads have finished. If the
//! snapshot is corrupt or a write fails, the partial output is removed.

use std::thread::{Scope, ScopedJoinHandle};

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::maintenance::offline::{
    Backup, OfflineError, Replay, RestoreObserver, RestorePlan,
};
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::state::member::member_id;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_server::config::{self, ConfigError, Url};
use quorate_server::disk::{Mapped, MmapDisk};

use crate::bump::{
    self, BUMP_REVISION, BUMP_REVISION_TO, MARK_COMPACTED, bumped_revision, check_bump,
};
use crate::destination::Destination;
use crate::digest::{DIGEST_BYTES, check_digest, has_digest};
use crate::failure::{Failure, integrity_error};
use crate::log;
use crate::snapshot_file::{self, ALLOW_STALE_DB, Options, SnapshotFile, WalChoice};

/// To bound memory use, the pages of the memory-mapped snapshot are released each time this many
/// bytes have been read.
const RELEASE_BYTES: usize = 16 << 20;

pub(crate) const DATA_DIR: Flag = Flag::text("data-dir", "Path to the output data directory");

pub(crate) const INITIAL_ADVERTISE_PEER_URLS: Flag = Flag::new(
    "initial-advertise-peer-urls",
    Kind::Text,
    "http://localhost:2380",
    "List of this member's peer URLs to advertise to the rest of the cluster",
);

pub(crate) const INITIAL_CLUSTER: Flag = Flag::new(
    "initial-cluster",
    Kind::Text,
    "default=http://localhost:2380",
    "Initial cluster configuration for restore bootstrap",
);

pub(crate) const INITIAL_CLUSTER_TOKEN: Flag = Flag::new(
    "initial-cluster-token",
    Kind::Text,
    "etcd-cluster",
    "Initial cluster token for the etcd cluster during restore bootstrap",
);

pub(crate) const INITIAL_MEMORY_MAP_SIZE: Flag = Flag::new(
    "initial-memory-map-size",
    Kind::Uint,
    "10737418240",
    "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0",
);

pub(crate) const NAME: Flag = Flag::new(
    "name",
    Kind::Text,
    "default",
    "Human-readable name for this member",
);

pub(crate) const SKIP_HASH_CHECK: Flag = Flag::switch(
    "skip-hash-check",
    "Ignore snapshot integrity hash value (required if copied from data directory)",
);

const SOURCE_WAL_DIR: Flag = Flag::text(
    "source-wal-dir",
    "WAL directory to replay on top of a copied member/snap/db (default: the one next to the file, if any; not in etcdutl)",
);

pub(crate) const WAL_DIR: Flag = Flag::text(
    "wal-dir",
    "Path to the WAL directory (use --data-dir if none given)",
);

pub(crate) const FLAGS: &[Flag] = &[
    ALLOW_STALE_DB,
    BUMP_REVISION,
    BUMP_REVISION_TO,
    DATA_DIR,
    INITIAL_ADVERTISE_PEER_URLS,
    INITIAL_CLUSTER,
    INITIAL_CLUSTER_TOKEN,
    INITIAL_MEMORY_MAP_SIZE,
    MARK_COMPACTED,
    NAME,
    SKIP_HASH_CHECK,
    SOURCE_WAL_DIR,
    WAL_DIR,
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let [file] = arguments.positional.as_slice() else {
        return Err(Failure::arguments(
            "snapshot restore requires exactly one argument",
        ));
    };
    check_bump(arguments)?;
    let (members, identity) = initial_members(arguments).map_err(Failure::general)?;
    let destination = Destination::from_arguments(arguments)?;
    let mut fields = destination.log_fields(file);
    // `--initial-memory-map-size` is logged but has no other effect. In etcd, the flag sets the
    // size of the memory map that bbolt reserves. Quorate always maps exactly the file's size.
    let map_size = arguments.uint("initial-memory-map-size").to_string();
    fields.push(("initial-memory-map-size", map_size));
    log::line("info", "restoring snapshot", &fields);

    let is_verified = !arguments.is_set("skip-hash-check");
    check_length(file, is_verified)?;
    let wal = WalChoice::from_flag(arguments.text("source-wal-dir"));
    let mut source = snapshot_file::open(&Options::new(file, arguments, wal))?;
    let replayed = source.replayed.take();
    let revision = std::thread::scope(|scope| {
        let mut monitor = ReadMonitor::start(&source, is_verified, scope);
        let restored = restore(
            &source,
            replayed,
            &mut monitor,
            arguments,
            &destination,
            members,
            identity,
        );
        // If the digest does not match, report the mismatch instead of any restore error, because a
        // corrupt snapshot is the root cause.
        let restored = monitor.wait_for_digest().and(restored);
        if restored.is_err() {
            destination.clean_up();
        }
        restored
    })?;
    fields.push(("revision", revision.0.to_string()));
    log::line("info", "restored snapshot", &fields);
    Ok(())
}

/// Fails as etcdutl does if the file is too short, or lacks a digest that is to be verified.
fn check_length(path: &str, is_verified: bool) -> Result<(), Failure> {
    // Opening the file reports any other problem.
    let Some(file) = std::fs::metadata(path).ok().filter(|it| it.is_file()) else {
        return Ok(());
    };
    let length = file.len() as usize;
    if length < DIGEST_BYTES {
        return Err(Failure::general(format!("seek {path}: invalid argument")));
    }
    if is_verified && !has_digest(length) {
        return Err(Failure::general(
            "snapshot missing hash but --skip-hash-check=false",
        ));
    }
    Ok(())
}

/// Writes the data directory. Returns the revision of the restored data, before `--bump-revision`
/// is added.
fn restore(
    source: &SnapshotFile,
    replayed: Option<Replay>,
    monitor: &mut ReadMonitor<'_, '_>,
    arguments: &Arguments,
    destination: &Destination,
    members: Vec<MemberRecord>,
    identity: Metadata,
) -> Result<Revision, Failure> {
    let backup = Backup::open(source.database.clone(), monitor).map_err(integrity_error)?;
    let revision = match &replayed {
        Some(replayed) => replayed.revision(),
        None => backup.store_revision(monitor).map_err(integrity_error)?,
    };
    let bumped = bumped_revision(revision, arguments)?;
    let mut plan = RestorePlan {
        members,
        own: identity,
        log: destination.wal_options(),
        bumped,
    };
    match &replayed {
        Some(replayed) => derive_ids_from_state(&mut plan, replayed.fingerprint()),
        // The other arms mix a hash of the restored state into the member IDs, so that members
        // restored from different states reject each other. That is unnecessary for a file with a
        // digest. Such a file was written by `snapshot save` and never changes, so every member
        // restores the same state. Keep the IDs that etcdutl would assign.
        None if source.digest.is_some() && bump::target(arguments) == 0 => {}
        None => derive_ids_from_state(&mut plan, backup.fingerprint(revision)),
    }
    let disk = MmapDisk::open(&destination.data).map_err(Failure::general)?;
    let restored = match replayed {
        Some(replayed) => replayed.restore(disk, &plan, monitor),
        None => backup.restore(disk, &plan, monitor),
    };
    restored.map_err(|error| match error {
        OfflineError::Database(error) => integrity_error(error),
        error => Failure::general(error),
    })?;
    log_members(&plan);
    Ok(revision)
}

/// Logs the members of the new cluster as etcdutl does. Scripts wait for these lines.
fn log_members(plan: &RestorePlan) {
    let hex = |id: u64| log::json_string(format!("{id:x}"));
    for member in &plan.members {
        let fields = [
            ("cluster-id", hex(plan.own.cluster.0)),
            // etcdutl is not a member, so it logs ID 0.
            ("local-member-id", hex(0)),
            ("added-peer-id", hex(member.id.0)),
            (
                "added-peer-peer-urls",
                serde_json::json!(member.peer_urls).to_string(),
            ),
            ("added-peer-is-learner", member.is_learner.to_string()),
        ];
        log::line("info", "added member", &fields);
    }
}

/// Derives new member IDs from the old IDs and `fingerprint`, a hash of the restored state. Does
/// nothing for a single-member cluster.
///
/// Members that were restored from different states would hold different data at the same Raft
/// index, and would never converge. The fingerprint makes such members compute different member
/// IDs, so they reject each other's messages. The same holds for `--bump-revision-to`.
pub(crate) fn derive_ids_from_state(plan: &mut RestorePlan, fingerprint: u64) {
    if plan.members.len() == 1 {
        return;
    }
    let fingerprint = fingerprint ^ plan.bumped.map_or(0, |it| it.0.unsigned_abs());
    let derive_id = |id: MemberId| member_id(&[], &format!("{:x}-{fingerprint:x}", id.0), None);
    for member in &mut plan.members {
        member.id = derive_id(member.id);
    }
    plan.own.member = derive_id(plan.own.member);
    log::line(
        "info",
        "restore every member from the same data; a member with a different fingerprint cannot \
         join",
        &[("fingerprint", log::json_string(format!("{fingerprint:x}")))],
    );
}

/// Returns the new cluster's member list, and a `Metadata` that holds the restored member's ID and
/// the new cluster ID. Validates the command-line flags in the same way as the server does at
/// startup.
pub(crate) fn initial_members(
    arguments: &Arguments,
) -> Result<(Vec<MemberRecord>, Metadata), String> {
    let mut config = config::load(&[], &[]).expect("the default server configuration is valid");
    config.name = arguments.text("name").into();
    config.initial_advertise_peer_urls =
        Url::parse_list(arguments.text("initial-advertise-peer-urls"))?;
    config.initial_cluster = arguments.text("initial-cluster").into();
    config.initial_cluster_token = arguments.text("initial-cluster-token").into();
    config.initial_members().map_err(|ConfigError(reason)| {
        let bare = reason.strip_prefix("error setting up initial cluster: ");
        bare.unwrap_or(&reason).to_owned()
    })
}

/// Monitors a restore that reads a memory-mapped snapshot file. The monitor releases the file's
/// pages after they have been read. It lets the restore finish only if the SHA-256 digest stored in
/// the snapshot matches the snapshot's content.
struct ReadMonitor<'scope, 'env> {
    mapped: &'env Mapped,
    /// Bytes read since the mapped pages were last released.
    unreleased_bytes: usize,
    /// The thread that verifies the digest, until it is joined.
    digest_thread: Option<ScopedJoinHandle<'scope, Result<(), Failure>>>,
    /// The error from digest verification, if it failed.
    failure: Option<Failure>,
}

impl<'scope, 'env> ReadMonitor<'scope, 'env> {
    /// If `is_verified`, starts a background thread that verifies the snapshot's SHA-256 digest.
    fn start(
        source: &'env SnapshotFile,
        is_verified: bool,
        scope: &'scope Scope<'scope, 'env>,
    ) -> Self {
        let digest = source.digest.as_deref().filter(|_| is_verified);
        let (file, length) = (&source.file, source.database.len());
        let check = |digest: &'env [u8]| scope.spawn(move || check_digest(file, length, digest));
        Self {
            mapped: &source.mapped,
            unreleased_bytes: 0,
            digest_thread: digest.map(check),
            failure: None,
        }
    }

    /// Waits for the verification of the snapshot's SHA-256 digest to finish. If verification
    /// failed, only the first call returns the error, and later calls return `Ok`.
    fn wait_for_digest(&mut self) -> Result<(), Failure> {
        self.may_end();
        self.failure.take().map_or(Ok(()), Err)
    }
}

impl RestoreObserver for ReadMonitor<'_, '_> {
    fn on_read(&mut self, bytes: usize) {
        self.unreleased_bytes += bytes;
        if self.unreleased_bytes >= RELEASE_BYTES {
            self.unreleased_bytes = 0;
            self.mapped.release();
        }
    }

    fn may_end(&mut self) -> bool {
        if let Some(digest) = self.digest_thread.take() {
            let checked = digest.join().expect("the digest thread does not panic");
            self.failure = checked.err();
        }
        self.failure.is_none()
    }
}
