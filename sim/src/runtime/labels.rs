//! Display names for the kinds of fault. Scenario files and JSON output use the kind's ID instead.

/// For each kind of fault: its ID, its display name, and the preposition that reports put before
/// the affected member, as in "crash of m1".
const LABELS: &[(&str, &str, &str)] = &[
    ("crash", "crash", "of"),
    ("power-loss", "power loss", "on"),
    ("power-loss-all", "cluster-wide power loss", "on"),
    ("rolling-restart", "rolling restart", "of"),
    ("fuse", "power loss during disk I/O", "on"),
    ("failed-sync", "failed fsync", "on"),
    ("full-disk", "full disk", "on"),
    ("slow-disk", "slow disk", "on"),
    ("stalled-disk", "stalled disk", "on"),
    ("rot", "bit rot", "on"),
    ("altered-data", "silent data corruption", "on"),
    ("lost-quorum", "quorum-loss recovery drill", "on"),
    ("backups", "automatic backups", "for"),
    ("backup-script", "backup script", "for"),
    ("small-batches", "small batch sizes", "for"),
    ("flaky-store", "flaky object store", "for"),
    ("store-outage", "object store outage", "for"),
    ("stalled-uploads", "stalled backup requests", "for"),
    ("stalled-listings", "stalled backup listings", "for"),
    ("lost-object", "lost backup object", "for"),
    ("damaged-object", "damaged backup object", "for"),
    ("emptied-store", "emptied object store", "for"),
    ("backup-gap", "WAL gap for the backup", "for"),
    ("final-upload", "restart with a final upload", "for"),
    ("restore-backup", "restored clone", "for"),
    ("copy-cluster", "copied clone", "for"),
    ("clone-fault", "fault in a clone", "for"),
    ("lost-write", "lost disk write", "on"),
    ("misdirected-write", "misdirected disk write", "on"),
    ("pause", "process pause", "on"),
    ("suspend", "machine suspend", "on"),
    ("partition", "network partition", "around"),
    ("flap", "flapping network partition", "around"),
    ("slow-links", "high network latency", "on"),
    ("lossy-links", "packet loss", "on"),
    ("narrow-links", "low network bandwidth", "on"),
    ("reset", "connection reset", "on"),
    ("clock-rate", "clock drift", "on"),
    ("wall-jump", "wall clock jump", "on"),
    ("transfer", "leadership transfer", "targeting"),
    ("lost-disk", "permanent disk loss", "on"),
    ("replace-member", "member replacement", "targeting"),
    ("resize", "cluster resize", "starting with"),
    ("update-urls", "peer URL change", "on"),
    ("scrub", "frequent scrubbing", "on"),
    ("offload", "file-backed values", "on"),
    ("auto-rejoin", "--auto-rejoin", "on"),
    ("wipe-disk", "emptied disk", "on"),
    ("delete-file", "deleted file", "on"),
    ("truncate-file", "truncated file", "on"),
    ("old-disk", "old copy of the disk", "on"),
    ("unmounted-volume", "unmounted volume", "on"),
    ("partial-restore", "partial restore", "on"),
    ("second-process", "second process", "of"),
    ("old-version", "version without rejoins", "on"),
    ("retire", "removal and empty restart", "of"),
    ("other-flags", "different flags", "on"),
    ("not-adaptive", "no adaptive availability", "on"),
    ("cut-link", "cut link", "of"),
    ("false-suspicion", "false report of a dead leader", "on"),
    ("late-proposals", "delayed proposals", "for"),
];

/// Returns the display name of a kind of fault, and the preposition that reports put before the
/// affected member, as in "crash of m1".
pub(crate) fn label_and_preposition(kind: &str) -> (&str, &'static str) {
    let row = LABELS.iter().find(|(known, ..)| *known == kind);
    row.map_or((kind, "on"), |(_, label, word)| (*label, *word))
}

/// Returns the display name of a kind of fault, such as "bit rot" for `rot`. Any other string is
/// returned unchanged.
pub fn fault_label(kind: &str) -> &str {
    label_and_preposition(kind).0
}

/// Returns whether `kind` is the ID of a kind of fault.
pub(crate) fn is_fault(kind: &str) -> bool {
    LABELS.iter().any(|(known, ..)| *known == kind)
}
