//! The table of all kinds of fault. Scenario files, random runs, the shrinker and the reports all
//! follow from a fault's row.

use super::Frequency::{Normal, Rare};
use super::{
    Alteration, Argument, Direction, ExtraKeys, FaultDuration, Milliseconds, Parameter, RotTarget,
    Shape, Spec,
};
use crate::runtime::units::Number::{Between, Fixed};
use crate::runtime::units::Unit::{self, Bytes, Count, Duration, Fraction, Rate, SignedDuration};

/// The number of built-in backup scripts.
pub(crate) const BACKUP_SCRIPTS: u64 = 26;
const VOTERS: i64 = super::VOTERS_MAX as i64;
const MS: i64 = super::MILLISECOND as i64;
const SECOND: i64 = 1000 * MS;
const SWITCH: Unit = Count(0, 1);

/// Declares [`Action`] and [`SPECS`]. A row has:
///
/// - The variant. Each field has its key in scenario files and, if it is a number, its unit and
///   default. A named field is a `u64`.
/// - The name in scenario files, the display label, and the preposition after the label.
/// - The [`FaultDuration`].
/// - The fields of [`Spec`] that differ from the default. A field without a value is `true`.
macro_rules! actions {
    (shared { $($shared:tt)+ } engine_only { $($engine_only:tt)+ }) => {
        actions!(@table $($shared)+ $($engine_only)+);
        actions!(@pattern $($engine_only)+);
    };
    (@pattern $(
        $(#[$doc:meta])* $variant:ident $({ $($field:tt)+ })? = $($column:tt $(: $value:expr)?),+;
    )+) => {
        /// Expands to a pattern that matches the actions that only the core simulator implements.
        /// `Action` must be in scope.
        #[macro_export]
        macro_rules! __engine_only {
            () => { $(Action::$variant { .. })|+ };
        }
        pub use __engine_only as engine_only;
    };
    (@value) => { true };
    (@value $value:expr) => { $value };
    (@table $(
        $(#[$doc:meta])*
        $variant:ident
        $(($($field:ident: $type:ty $(= $field_unit:expr => $field_default:expr)?),+))?
        $({ $($key:ident: $unit:expr => $default:expr),+ $(,)? })?
        = $name:literal, $label:literal, $preposition:literal, $duration:ident
        $(, $option:ident $(: $value:expr)?)*;
    )+) => {
        /// A fault, an operator's action or a setting of the run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Action {
            $($(#[$doc])* $variant $(($($type),+))? $({
                $(#[doc = concat!("The scenario key `", stringify!($key), "`.")] $key: u64),+
            })?,)+
        }

        /// The specification of each action, in the order of the variants.
        pub(crate) const SPECS: &[Spec] = &[$(Spec {
            name: $name,
            label: ($label, $preposition),
            duration: FaultDuration::$duration,
            parameters: &[
                $($($(Parameter::new(stringify!($field), $field_unit, $field_default),)?)+)?
                $($(Parameter::new(stringify!($key), $unit, $default),)+)?
            ],
            build: |_arguments| Some(Action::$variant
                $(($(<$type>::read(_arguments)?),+))?
                $({ $($key: u64::read(_arguments)?),+ })?
            ),
            $($option: actions!(@value $($value)?),)*
            ..Spec::DEFAULT
        }),+];

        impl Action {
            pub(crate) fn spec(&self) -> &'static Spec {
                enum Row { $($variant),+ }
                &SPECS[match self { $(Self::$variant { .. } => Row::$variant as usize,)+ }]
            }

            /// Returns the key of each field, and its value if it has a numeric one.
            pub(crate) fn numbers(&self) -> Vec<(&'static str, Option<i64>)> {
                match self {
                    $(Self::$variant $(($($field),+))? $({ $($key),+ })? => vec![
                        $($((stringify!($field), $field.number()),)+)?
                        $($((stringify!($key), $key.number()),)+)?
                    ],)+
                }
            }
        }
    };
}

actions! {
    // Every test tier either injects these faults, or states why it cannot.
    shared {
        /// Kills the process, like `kill -9`. It restarts when the fault ends.
        Crash = "crash", "crash", "of", Downtime, needs_process, frequency: Normal;
        /// Stops the process as SIGTERM does. It restarts when the fault ends.
        Stop = "stop", "graceful stop", "of", Downtime, needs_process;
        /// Cuts power to the machine.
        PowerLoss = "power-loss", "power loss", "on", Downtime, needs_process, frequency: Normal;
        /// Cuts power to all machines.
        PowerLossAll = "power-loss-all", "cluster-wide power loss", "on", Outage, targets_all,
            frequency: Rare;
        /// Restarts the members one at a time, with a pause between restarts.
        RollingRestart = "rolling-restart", "rolling restart", "of", Interval, targets_all,
            frequency: Rare;
        /// Cuts power in the middle of a disk operation, after this many more operations have
        /// completed.
        Fuse(operations: u64 = Count(0, 100_000) => Between(0, 30))
            = "fuse", "power loss during disk I/O", "on", Instant, needs_process, frequency: Normal,
            sample: Some(|it| Action::Fuse(it.stream.below(30)));
        /// Makes the next fsync fail.
        FailedSync = "failed-sync", "failed fsync", "on", Instant, needs_process, frequency: Rare;
        /// Limits the disk's free space to this many bytes.
        FullDisk(room: u64 = Bytes(0, 1 << 30) => Fixed(4096))
            = "full-disk", "full disk", "on", Interval, needs_process, frequency: Rare,
            sample: Some(|_| Action::FullDisk(4096));
        /// Multiplies disk latency by this factor.
        SlowDisk(times: u64 = Count(2, 10_000) => Between(5, 100))
            = "slow-disk", "slow disk", "on", Interval, needs_process, frequency: Normal,
            sample: Some(|it| Action::SlowDisk(*it.stream.pick(&[5, 30, 100])));
        /// Blocks all disk operations until the fault ends.
        StalledDisk = "stalled-disk", "stalled disk", "on", Interval, needs_process,
            frequency: Normal;
        /// Flips bits in one durable sector (bit rot).
        Rot(place: RotTarget) = "rot", "bit rot", "on", Instant, extra_keys: ExtraKeys::RotTarget,
            frequency: Rare, sample: Some(|it| Action::Rot(it.rot_target()));
        /// Silently corrupts one key in the member's checkpoint (its `db` file). The file's
        /// checksums stay valid.
        Alter(change: Alteration) = "altered-data", "silent data corruption", "on", Instant,
            extra_keys: ExtraKeys::Alteration,
            sample: Some(|it| Action::Alter(*it.stream.pick(&Alteration::ALL)));
        /// Tests disaster recovery after a permanent loss of quorum. The test uses copies of the
        /// members' disks, so the simulated cluster is unaffected.
        LoseQuorum = "lost-quorum", "quorum-loss recovery drill", "on", Instant, targets_all;
        /// Makes the next sync silently drop one sector. The loss becomes visible after a power
        /// loss.
        LostWrite = "lost-write", "lost disk write", "on", Instant, needs_process, frequency: Rare;
        /// Makes the next sync store one sector at the wrong offset. The damage becomes visible
        /// after a power loss.
        MisdirectedWrite = "misdirected-write", "misdirected disk write", "on", Instant,
            needs_process, frequency: Rare;
        /// Pauses the process while its clock keeps running.
        Pause = "pause", "process pause", "on", Interval, needs_process, frequency: Normal;
        /// Suspends the machine, which stops both the process and its monotonic clock.
        Suspend = "suspend", "machine suspend", "on", Interval, needs_process, frequency: Normal;
        /// Partitions the network.
        Partition(size: Shape = Count(1, VOTERS - 1) => Fixed(1), way: Direction)
            = "partition", "network partition", "around", Interval,
            extra_keys: ExtraKeys::Partition, frequency: Normal,
            sample: Some(|it| Action::Partition(it.shape(), it.direction()));
        /// Alternates between partitioning and healing the network. The last field is the length of
        /// each phase, in nanoseconds.
        Flap(size: Shape = Count(1, VOTERS - 1) => Fixed(1), way: Direction,
            period: u64 = Duration(MS) => Fixed(200 * MS))
            = "flap", "flapping network partition", "around", Interval,
            extra_keys: ExtraKeys::Partition, frequency: Normal, sample: Some(|it| it.flap());
        /// Multiplies the latency of the target's links by this factor.
        SlowLinks(times: u64 = Count(2, 10_000) => Between(10, 100))
            = "slow-links", "high network latency", "on", Interval, frequency: Normal,
            sample: Some(|it| Action::SlowLinks(*it.stream.pick(&[10, 100])));
        /// Drops messages on the target's links with this probability, in parts per million.
        LossyLinks(loss: u32 = Fraction => Between(100_000, 500_000))
            = "lossy-links", "packet loss", "on", Interval, frequency: Normal,
            sample: Some(|it| Action::LossyLinks(*it.stream.pick(&[100_000, 500_000])));
        /// Limits the target's links to this many bytes per second.
        NarrowLinks(bytes_per_second: u64 = Bytes(1_000, 1 << 30) => Between(2_000, 20_000))
            = "narrow-links", "low network bandwidth", "on", Interval, frequency: Normal,
            sample: Some(|it| Action::NarrowLinks(*it.stream.pick(&[2_000, 20_000])));
        /// Resets the target's peer connections.
        Reset = "reset", "connection reset", "on", Instant, needs_process, frequency: Normal;
        /// Sets the rate of the monotonic clock. A rate of 1,000,000 means no drift.
        ClockRate(rate: u64 = Rate => Between(950_000, 1_050_000))
            = "clock-rate", "clock drift", "on", Interval, needs_process, frequency: Normal,
            sample: Some(|it| Action::ClockRate(it.clock_rate()));
        /// Moves the wall clock by this many milliseconds, forward or backward.
        WallJump(by: Milliseconds = SignedDuration => Between(-3600 * SECOND, 3600 * SECOND))
            = "wall-jump", "wall clock jump", "on", Instant, frequency: Normal,
            sample: Some(|it| Action::WallJump(it.wall_jump()));
        /// Transfers leadership to another member.
        Transfer = "transfer", "leadership transfer", "targeting", Instant, needs_process,
            frequency: Normal;
        /// Destroys the machine and its disk. A simulated operator then replaces the member.
        LostDisk = "lost-disk", "permanent disk loss", "on", Instant, changes_members,
            frequency: Rare;
        /// Removes a healthy member and adds a new member to replace it.
        ReplaceMember = "replace-member", "member replacement", "targeting", Instant, needs_process,
            changes_members, frequency: Rare;
        /// Changes the member's peer URLs.
        UpdateUrls = "update-urls", "peer URL change", "on", Instant, needs_process,
            changes_members, frequency: Normal;
        /// Adds or removes members until the cluster has `voters` voters. The target is removed
        /// first.
        Resize { voters: Count(1, VOTERS) => Between(1, VOTERS) }
            = "resize", "cluster resize", "starting with", Instant, changes_members;
    }
    // The other tiers skip these faults.
    engine_only {
        /// Enables automatic backups, with this snapshot interval and retention period.
        Backups {
            interval: Duration(15 * SECOND) => Fixed(20 * SECOND),
            retention: Duration(30 * SECOND) => Fixed(60 * SECOND),
        }
            = "backups", "automatic backups", "for", Setting, targets_all;
        /// Enables automatic backups, and runs one of the built-in scripts on an idle cluster.
        BackupScript { number: Count(0, BACKUP_SCRIPTS as i64 - 1) => Fixed(0) }
            = "backup-script", "backup script", "for", Setting, targets_all;
        /// Lets the seed lower the core's batch sizes, step sizes and thresholds.
        SmallBatches = "small-batches", "small batch sizes", "for", Setting, targets_all;
        /// The object store delays some requests, loses their responses, or executes them late.
        FlakyStore = "flaky-store", "flaky object store", "for", Interval, targets_all;
        /// The object store rejects all requests.
        StoreOutage = "store-outage", "object store outage", "for", Interval, targets_all;
        /// The member's requests to the object store hang.
        StalledUploads = "stalled-uploads", "stalled backup requests", "for", Interval;
        /// Listings of the object store hang.
        StalledListings = "stalled-listings", "stalled backup listings", "for", Interval,
            targets_all;
        /// The object store loses one object.
        LostObject = "lost-object", "lost backup object", "for", Instant, targets_all;
        /// The object store corrupts or truncates one object.
        DamagedObject = "damaged-object", "damaged backup object", "for", Instant, targets_all;
        /// The object store loses all objects.
        EmptiedStore = "emptied-store", "emptied object store", "for", Instant, targets_all;
        /// The backup writer cannot read the next entry from the WAL.
        BackupGap = "backup-gap", "WAL gap for the backup", "for", Instant, needs_process;
        /// The member uploads its last writes, and restarts.
        FinalUpload = "final-upload", "restart with a final upload", "for", Instant, needs_process;
        /// Restores the backup as a clone with the same IDs. With `takeover`, it becomes
        /// production.
        RestoreBackup { takeover: SWITCH => Fixed(0) }
            = "restore-backup", "restored clone", "for", Instant, targets_all;
        /// Starts a clone on copies of all disks, or of one with `--force-new-cluster`.
        CopyCluster { forced: SWITCH => Fixed(0), takeover: SWITCH => Fixed(0) }
            = "copy-cluster", "copied clone", "for", Instant;
        /// A random fault hits a clone.
        CloneFault = "clone-fault", "fault in a clone", "for", Interval, targets_all;
        /// Sets the longest pause between two passes of every member's scrubber.
        Scrub { interval: Duration(MS) => Fixed(500 * MS) }
            = "scrub", "frequent scrubbing", "on", Setting, targets_all;
        /// Makes every member read half of its values from files, as it otherwise does for some
        /// seeds.
        Offload = "offload", "file-backed values", "on", Setting, targets_all;
        /// Gives every member a volume of this share of the data, plus a few WAL segments. The
        /// volumes grow with the data.
        FiniteDisks { percent: Count(220, 100_000) => Fixed(220) }
            = "finite-disks", "finite volumes", "on", Setting, targets_all;
        /// Gives the first `members` members a volume that is full once the data has grown by
        /// `room`.
        SmallDisks {
            room: Bytes(8_000, 1 << 30) => Fixed(16_000),
            members: Count(1, VOTERS) => Fixed(VOTERS),
        }
            = "small-disks", "small volumes", "on", Setting, targets_all;
        /// Reports memory pressure: 1 calls for a checkpoint, 2 delays entries, 3 rejects writes.
        LowMemory { level: Count(1, 3) => Between(1, 3) }
            = "low-memory", "memory pressure", "on", Interval, needs_process;
        /// Gives every member `--auto-rejoin`. The next nine actions have no effect without it.
        AutoRejoin = "auto-rejoin", "--auto-rejoin", "on", Setting, targets_all;
        /// Restarts the machine with an empty disk.
        WipeDisk = "wipe-disk", "emptied disk", "on", Instant;
        /// Deletes the checkpoint, a closed WAL segment or the whole WAL.
        DeleteFile = "delete-file", "deleted file", "on", Instant;
        /// Truncates the checkpoint or a closed WAL segment.
        TruncateFile = "truncate-file", "truncated file", "on", Instant;
        /// Copies the disk, and restarts the member from that copy when the fault ends.
        OldDisk = "old-disk", "old copy of the disk", "on", Interval;
        /// Restarts the member on an empty directory, and again on its volume when the fault ends.
        Unmount = "unmounted-volume", "unmounted volume", "on", Interval;
        /// Restores a backup on this member alone. Its own data returns when the fault ends.
        PartialRestore = "partial-restore", "partial restore", "on", Interval;
        /// Starts a second process with the member's flags, on an empty disk.
        SecondProcess = "second-process", "second process", "of", Instant;
        /// Makes the member respond to rejoin requests as etcd does.
        OldVersion = "old-version", "version without rejoins", "on", Interval;
        /// Removes the member, and then starts its process on an empty disk.
        Retire = "retire", "removal and empty restart", "of", Instant;
        /// Restarts the member with the opposite `--pre-vote` and adaptive availability, and
        /// without membership policies.
        OtherFlags = "other-flags", "different flags", "on", Interval, needs_process;
        /// Turns adaptive availability off on the first `members` members, as on etcd.
        NotAdaptive { members: Count(1, VOTERS) => Fixed(VOTERS) }
            = "not-adaptive", "no adaptive availability", "on", Setting, targets_all;
        /// Cuts the link between the target and the leader. The leader loses a random link.
        CutLink = "cut-link", "cut link", "of", Interval;
        /// Reports to the member that the leader's process has exited, although it runs.
        FalseSuspicion = "false-suspicion", "false report of a dead leader", "on", Instant,
            needs_process;
        /// Delays half of the forwarded proposals by up to several election timeouts.
        LateProposals = "late-proposals", "delayed proposals", "for", Interval, targets_all;
        /// Pauses the process for up to `delay` after each step of its node, as a CPU limit does.
        CpuThrottle { delay: Duration(1_000) => Fixed(10 * MS) }
            = "cpu-throttle", "CPU throttling", "on", Interval, needs_process,
            sample: Some(|it| Action::CpuThrottle {
                delay: (it.length_ns >> it.stream.below(7)).max(1_000),
            });
        /// Makes every client send its next `requests` to the target, with very short timeouts.
        RetryStorm { requests: Count(1, 1_000) => Fixed(8) }
            = "retry-storm", "retry storm", "on", Instant, needs_process,
            sample: Some(|it| Action::RetryStorm { requests: *it.stream.pick(&[2, 6, 16]) });
        /// Makes the network and the disks reliable and fast. Injected faults stay in place.
        Stabilize = "stabilize", "stable period", "for", Instant, targets_all;
        /// Makes the clients, the links and the machines skip this many random values.
        Reseed { skip: Count(1, 1_000) => Between(1, 1_000) }
            = "reseed", "new random choices", "for", Instant, targets_all;
    }
}
