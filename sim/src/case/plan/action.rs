//! [`Action`], the engine's fault type, and its conversion to and from the released [`Fault`].
//!
//! [`Kind`] is a released exhaustive enum, so it cannot gain variants. A `Fault` carries any other
//! action as text after its ID, as in `grow@resize 5`. The conversion is lossless, so code that only
//! copies, reorders or removes faults works for every action. No other module may know this form.

use super::kinds::{FaultDuration, KindSpec, Parameter, action_row};
use super::{Fault, Kind, Target, Trigger, VOTERS_MAX};
use crate::case::units::{Number, Unit};

/// Declares the actions. An entry has the variant with the unit and default of each parameter, the
/// name in scenario files, the [`FaultDuration`], and any flags of [`KindSpec`] that are true.
macro_rules! actions {
    ($(
        $(#[$doc:meta])*
        $variant:ident $({ $($key:ident: $unit:expr => $default:expr),+ $(,)? })?
            = $name:literal, $duration:ident $(, $flag:ident)*;
    )+) => {
        /// A fault, an operator's action or a setting of the run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum Action {
            /// A fault that the other test tiers know too.
            Basic(Kind),
            $($(#[$doc])* $variant $({ $($key: u64),+ })?,)+
        }

        /// The specifications of all actions except [`Action::Basic`].
        pub(crate) const ACTION_SPECS: &[KindSpec] = &[$(KindSpec {
            parameters: &[$($(Parameter {
                key: stringify!($key),
                unit: $unit,
                default: $default,
                get: |_| None,
            }),+)?],
            duration: FaultDuration::$duration,
            $($flag: true,)*
            ..action_row($name)
        }),+];

        impl Action {
            /// Builds an action of [`ACTION_SPECS`] from its parameters, in declaration order.
            pub(crate) fn named(name: &str, mut values: impl Iterator<Item = u64>) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant $({ $($key: values.next()?),+ })?),)+
                    _ => None,
                }
            }

            fn name_and_values(&self) -> (&'static str, Vec<u64>) {
                match self {
                    Self::Basic(kind) => (kind.name(), Vec::new()),
                    $(Self::$variant $({ $($key),+ })? => ($name, vec![$($(*$key),+)?]),)+
                }
            }
        }
    };
}

/// The number of built-in backup scripts.
pub(crate) const BACKUP_SCRIPTS: u64 = 23;
const SWITCH: Unit = Unit::Count(0, 1);

actions! {
    /// Enables automatic backups, with this snapshot interval and retention period.
    Backups {
        interval: Unit::Duration(15_000_000_000) => Number::Fixed(20_000_000_000),
        retention: Unit::Duration(30_000_000_000) => Number::Fixed(60_000_000_000),
    } = "backups", Setting, targets_all;
    /// Enables automatic backups, and runs one of the built-in scripts on an idle cluster.
    BackupScript { number: Unit::Count(0, BACKUP_SCRIPTS as i64 - 1) => Number::Fixed(0) }
        = "backup-script", Setting, targets_all;
    /// Lets the seed lower the core's batch sizes, step sizes and thresholds.
    SmallBatches = "small-batches", Setting, targets_all;
    /// The object store delays some requests, loses their responses, or executes them late.
    FlakyStore = "flaky-store", Interval, targets_all;
    /// The object store rejects all requests.
    StoreOutage = "store-outage", Interval, targets_all;
    /// The member's requests to the object store hang.
    StalledUploads = "stalled-uploads", Interval;
    /// Listings of the object store hang.
    StalledListings = "stalled-listings", Interval, targets_all;
    /// The object store loses one object.
    LostObject = "lost-object", Instant, targets_all;
    /// The object store corrupts or truncates one object.
    DamagedObject = "damaged-object", Instant, targets_all;
    /// The object store loses all objects.
    EmptiedStore = "emptied-store", Instant, targets_all;
    /// The backup writer cannot read the next entry from the WAL.
    BackupGap = "backup-gap", Instant, needs_process;
    /// The member uploads its last writes, and restarts.
    FinalUpload = "final-upload", Instant, needs_process;
    /// Restores the backup as a clone with the same IDs. With `takeover`, it becomes production.
    RestoreBackup { takeover: SWITCH => Number::Fixed(0) }
        = "restore-backup", Instant, targets_all;
    /// Starts a clone on copies of all disks, or of one with `--force-new-cluster`.
    CopyCluster { forced: SWITCH => Number::Fixed(0), takeover: SWITCH => Number::Fixed(0) }
        = "copy-cluster", Instant;
    /// A random fault hits a clone.
    CloneFault = "clone-fault", Interval, targets_all;
    /// Adds or removes members until the cluster has `voters` voters. The target is removed first.
    Resize { voters: Unit::Count(1, VOTERS_MAX as i64) => Number::Between(1, VOTERS_MAX as i64) }
        = "resize", Instant, changes_members;
    /// Sets the longest pause between two passes of every member's scrubber.
    Scrub { interval: Unit::Duration(1_000_000) => Number::Fixed(500_000_000) }
        = "scrub", Setting, targets_all;
    /// Makes every member read half of its values from files, as it otherwise does for some seeds.
    Offload = "offload", Setting, targets_all;
    /// Gives every member `--auto-rejoin`. The next nine actions have no effect without it.
    AutoRejoin = "auto-rejoin", Setting, targets_all;
    /// Restarts the machine with an empty disk.
    WipeDisk = "wipe-disk", Instant;
    /// Deletes the checkpoint, a closed WAL segment or the whole WAL.
    DeleteFile = "delete-file", Instant;
    /// Truncates the checkpoint or a closed WAL segment.
    TruncateFile = "truncate-file", Instant;
    /// Copies the disk, and restarts the member from that copy when the fault ends.
    OldDisk = "old-disk", Interval;
    /// Restarts the member on an empty directory, and again on its volume when the fault ends.
    Unmount = "unmounted-volume", Interval;
    /// Restores a backup on this member alone. Its own data returns when the fault ends.
    PartialRestore = "partial-restore", Interval;
    /// Starts a second process with the member's flags, on an empty disk.
    SecondProcess = "second-process", Instant;
    /// Makes the member respond to rejoin requests as etcd does.
    OldVersion = "old-version", Interval;
    /// Removes the member, and then starts its process on an empty disk.
    Retire = "retire", Instant;
    /// Restarts the member with the opposite `--pre-vote` and adaptive availability, and without
    /// membership policies.
    OtherFlags = "other-flags", Interval, needs_process;
    /// Turns adaptive availability off on the first `members` members, as on etcd.
    NotAdaptive { members: Unit::Count(1, VOTERS_MAX as i64) => Number::Fixed(VOTERS_MAX as i64) }
        = "not-adaptive", Setting, targets_all;
    /// Cuts the link between the target and the leader. The leader loses a random link.
    CutLink = "cut-link", Interval;
    /// Reports to the member that the leader's process has exited, although it runs.
    FalseSuspicion = "false-suspicion", Instant, needs_process;
    /// Delays half of the forwarded proposals by up to several election timeouts.
    LateProposals = "late-proposals", Interval, targets_all;
}

impl From<Kind> for Action {
    fn from(kind: Kind) -> Self {
        Self::Basic(kind)
    }
}

impl Action {
    pub(crate) fn spec(&self) -> &'static KindSpec {
        if let Self::Basic(kind) = self {
            return kind.spec();
        }
        let (name, _) = self.name_and_values();
        let spec = ACTION_SPECS.iter().find(|spec| spec.name == name);
        spec.expect("every action has a specification")
    }

    /// Returns the numeric parameters as lines of a scenario file.
    pub(crate) fn parameter_lines(&self) -> Vec<String> {
        let mut values = self.name_and_values().1.into_iter();
        let line = |it: &Parameter| {
            let value = match self {
                Self::Basic(kind) => (it.get)(kind)?,
                _ => values.next()? as i64,
            };
            Some(format!("{} = {}", it.key, it.unit.format(value)))
        };
        self.spec().parameters.iter().filter_map(line).collect()
    }
}

impl Fault {
    pub(crate) fn new(
        id: String,
        action: Action,
        target: Target,
        from: Trigger,
        until: Trigger,
    ) -> Self {
        let (name, kind) = match action {
            Action::Basic(kind) => (id, kind),
            action => {
                let (name, values) = action.name_and_values();
                let values: Vec<_> = values.iter().map(|value| format!(" {value}")).collect();
                (
                    format!("{id}@{name}{}", values.concat()),
                    Kind::ReplaceMember,
                )
            }
        };
        Self {
            name,
            kind,
            target,
            from,
            until,
        }
    }

    fn decode(&self) -> Option<(&str, Action)> {
        let name = (self.kind == Kind::ReplaceMember).then_some(&self.name)?;
        let (id, text) = name.split_once('@')?;
        let mut words = text.split(' ');
        let action = Action::named(words.next()?, words.map_while(|word| word.parse().ok()))?;
        Some((id, action))
    }

    pub(crate) fn action(&self) -> Action {
        self.decode()
            .map_or_else(|| self.kind.clone().into(), |(_, action)| action)
    }

    pub(crate) fn spec(&self) -> &'static KindSpec {
        self.action().spec()
    }

    /// Returns the ID by which a scenario file and a report refer to this fault.
    pub fn id(&self) -> &str {
        self.decode().map_or(&self.name, |(id, _)| id)
    }

    /// Returns the name of the fault's kind in scenario files. Unlike [`Kind::name`], this method
    /// also knows the kinds for which [`Kind`] has no variant.
    pub fn kind_name(&self) -> &'static str {
        self.spec().name
    }

    /// Returns the number of voters that this fault resizes the cluster to, or `None` if the fault
    /// is not a resize. The [`kind`](Self::kind) of a resize is [`Kind::ReplaceMember`].
    pub fn resizes_to(&self) -> Option<u64> {
        match self.action() {
            Action::Resize { voters } => Some(voters),
            _ => None,
        }
    }

    /// Returns whether neither [`kind`](Self::kind) nor [`Self::resizes_to`] describes this fault.
    /// Only this crate can inject such a fault.
    pub fn needs_engine(&self) -> bool {
        !matches!(self.action(), Action::Basic(_) | Action::Resize { .. })
    }

    /// Returns whether this entry of the plan configures the whole run, and has no start or target.
    pub fn is_setting(&self) -> bool {
        self.spec().duration == FaultDuration::Setting
    }

    /// Returns whether the fault has no end.
    pub fn is_momentary(&self) -> bool {
        matches!(
            self.spec().duration,
            FaultDuration::Instant | FaultDuration::Setting
        )
    }

    /// Describes the fault's parameters, if it has any.
    pub fn details(&self) -> Option<String> {
        match self.action() {
            Action::Basic(kind) => super::parameters(&kind),
            Action::Resize { voters } => Some(format!("to {voters} voters")),
            action => Some(action.parameter_lines().join(", ")).filter(|it| !it.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_has_a_label_and_survives_conversion() {
        for spec in ACTION_SPECS {
            let (action, now) = (Action::named(spec.name, 2..).unwrap(), Trigger::At(0));
            let fault = Fault::new(
                "x".to_owned(),
                action.clone(),
                Target::Any,
                now.clone(),
                now,
            );
            assert_eq!((fault.id(), fault.action()), ("x", action));
            assert!(
                crate::runtime::labels::is_fault(fault.kind_name()),
                "{}",
                spec.name
            );
        }
    }
}
