//! Derives the steps of a migration from a seed, within the rules of the migration guide.
//!
//! Faults run in two phases. In each, one member keeps its binary, which pins the cluster version.
//! Before the migration is complete, that member runs etcd, so the version cannot rise. Afterward
//! it runs Quorate, so the downgrade cannot end.

use std::fmt;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

pub(super) const MEMBERS: usize = 3;
/// The minor version of etcd that can replace Quorate without a downgrade.
pub(super) const QUORATE_MINOR: u8 = 7;
/// With this much free space, Quorate must not refuse to migrate.
pub(super) const ENOUGH_FREE_MIB: u64 = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binary {
    Quorate,
    /// etcd 3 with this minor version.
    Etcd(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Terminate,
    Kill,
}

/// Stops a member, and starts `to` on its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Swap {
    pub(super) member: String,
    pub(super) stop: Stop,
    pub(super) to: Binary,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Swap(Swap),
    Lead(String),
    Compact,
    /// Makes a member start a new WAL segment.
    FillSegment(String),
    /// Lowers the cluster version to this minor version.
    Downgrade(u8),
    /// Adds a member that runs `new`, and removes `old`.
    Replace {
        old: String,
        new: Binary,
    },
    /// Keeps `follower` down until it needs a snapshot from `leader`. If the leader's binary
    /// changes, it does so just before the follower returns.
    Lag {
        follower: Swap,
        leader: Swap,
    },
    /// Starts Quorate with little free space. `swap.to` is the etcd that then takes over again.
    SmallVolume {
        swap: Swap,
        free_mib: u64,
    },
    /// Copies a member across a checkpoint. `reader` starts on the copy. If it is `None`,
    /// `quorateutl` restores the copy.
    LiveCopy {
        member: String,
        reader: Option<Binary>,
    },
    /// Copies an idle member, and starts `reader` on the copy.
    IdleCopy {
        member: String,
        reader: Binary,
    },
    /// Replaces a running member's directory with a copy, which the member must leave alone.
    Displace(String),
}

struct Generator {
    seed: u64,
    random: SmallRng,
    /// Each member's name and binary. The last member pins the cluster version.
    members: [(String, Binary); MEMBERS],
    members_created: usize,
    /// The etcd version that the cluster version permits.
    etcd: Binary,
    is_downgrading: bool,
    steps: Vec<Step>,
}

/// Returns the steps that take a cluster from etcd 3.`minor` to Quorate and back.
pub(super) fn generate(seed: u64, minor: u8) -> Vec<Step> {
    let etcd = Binary::Etcd(minor);
    let mut generator = Generator {
        seed,
        is_downgrading: false,
        random: SmallRng::seed_from_u64(seed ^ (u64::from(minor) << 56)),
        members: std::array::from_fn(|index| (format!("m{}", index + 1), etcd)),
        members_created: MEMBERS,
        etcd,
        steps: Vec::new(),
    };
    generator.migrate(minor);
    generator.steps
}

impl Generator {
    fn migrate(&mut self, minor: u8) {
        let mut faults = [
            Self::lag,
            Self::replace,
            Self::small_volume,
            Self::copy,
            Self::compact,
        ];
        faults.shuffle(&mut self.random);
        let (early, late) = faults.split_at(self.random.random_range(2..=faults.len()));
        self.inject(early);
        // Half of the runs roll back before the last member has been migrated.
        let is_completed = self.random.random();
        if is_completed {
            self.install_everywhere(Binary::Quorate);
            if minor < QUORATE_MINOR {
                self.downgrade(QUORATE_MINOR - 1);
            }
        }
        self.inject(late);
        self.install_everywhere(self.etcd);
        if self.etcd != Binary::Etcd(minor) {
            self.downgrade(minor);
            self.install_everywhere(self.etcd);
        }
    }

    fn inject(&mut self, faults: &[fn(&mut Self) -> Step]) {
        for fault in faults {
            self.members[..MEMBERS - 1].shuffle(&mut self.random);
            let leader = self.random.random_range(0..MEMBERS);
            self.steps.push(Step::Lead(self.members[leader].0.clone()));
            let step = fault(self);
            self.steps.push(step);
        }
    }

    fn lag(&mut self) -> Step {
        let (etcd, quorate) = (self.etcd, Binary::Quorate);
        // The leader before and after its swap, and the follower.
        let (writer, sender, receiver) = self.cycle(&[
            (quorate, quorate, quorate),
            (etcd, quorate, etcd),
            (etcd, etcd, quorate),
            (quorate, quorate, etcd),
            (quorate, etcd, etcd),
            (etcd, quorate, quorate),
            (quorate, etcd, quorate),
        ]);
        self.install(0, writer);
        Step::Lag {
            leader: self.swap(0, sender),
            follower: self.swap(1, receiver),
        }
    }

    fn replace(&mut self) -> Step {
        let new = match self.is_downgrading {
            // etcd refuses to join any cluster that is being downgraded to its version.
            true => Binary::Quorate,
            false => self.pick(&[self.etcd, Binary::Quorate]),
        };
        self.install(1, Binary::Quorate);
        self.members_created += 1;
        let member = (format!("m{}", self.members_created), new);
        let (old, _) = std::mem::replace(&mut self.members[0], member);
        Step::Replace { old, new }
    }

    fn small_volume(&mut self) -> Step {
        self.install(0, self.etcd);
        let free_mib = self.pick(&[0, 4, 12, 18, 24, ENOUGH_FREE_MIB]);
        if free_mib <= 12 && self.random.random() {
            // The migration then fits only if Quorate purges etcd's WAL.
            self.steps
                .push(Step::FillSegment(self.members[0].0.clone()));
        }
        Step::SmallVolume {
            swap: self.swap(0, self.etcd),
            free_mib,
        }
    }

    fn copy(&mut self) -> Step {
        self.install(0, Binary::Quorate);
        let member = self.members[0].0.clone();
        let live = |reader| Step::LiveCopy {
            member: member.clone(),
            reader,
        };
        self.cycle(&[
            live(None),
            Step::Displace(member.clone()),
            live(Some(Binary::Quorate)),
            Step::IdleCopy {
                member: member.clone(),
                reader: self.etcd,
            },
            // etcd 3.7 panics if its WAL has a snapshot after the `db` file, even in its own copies.
            live(Some(self.etcd).filter(|it| *it != Binary::Etcd(7))),
        ])
    }

    fn compact(&mut self) -> Step {
        self.install(0, Binary::Quorate);
        Step::Compact
    }

    fn downgrade(&mut self, minor: u8) {
        self.etcd = Binary::Etcd(minor);
        self.is_downgrading = true;
        self.steps.push(Step::Downgrade(minor));
    }

    fn install_everywhere(&mut self, binary: Binary) {
        self.members.shuffle(&mut self.random);
        (0..MEMBERS).for_each(|index| self.install(index, binary));
    }

    fn install(&mut self, index: usize, binary: Binary) {
        if self.members[index].1 != binary {
            let swap = self.swap(index, binary);
            self.steps.push(Step::Swap(swap));
        }
    }

    fn swap(&mut self, index: usize, to: Binary) -> Swap {
        self.members[index].1 = to;
        let member = self.members[index].0.clone();
        let stop = self.pick(&[Stop::Terminate, Stop::Kill]);
        Swap { member, stop, to }
    }

    /// Chooses so that consecutive seeds cover every case.
    fn cycle<T: Clone>(&self, cases: &[T]) -> T {
        cases[(self.seed % cases.len() as u64) as usize].clone()
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("there are choices")
    }
}

impl fmt::Display for Binary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quorate => f.write_str("quorate"),
            Self::Etcd(minor) => write!(f, "etcd-3.{minor}"),
        }
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Terminate => "SIGTERM",
            Self::Kill => "SIGKILL",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Swap(Swap { member, stop, to }) => write!(f, "{member}: {stop}, then {to}"),
            Self::Lead(member) => write!(f, "{member}: becomes leader"),
            Self::FillSegment(member) => write!(f, "{member}: fills a WAL segment"),
            Self::Compact => f.write_str("compact"),
            Self::Downgrade(minor) => write!(f, "downgrade to 3.{minor}"),
            Self::Replace { old, new } => write!(f, "{old}: removed after {new} joins"),
            Self::Lag { follower, leader } => {
                let (sender, receiver) = (&leader.member, &follower.member);
                write!(
                    f,
                    "{sender}: snapshot to {receiver} ({} to {})",
                    leader.to, follower.to
                )
            }
            Self::SmallVolume { swap, free_mib } => {
                write!(
                    f,
                    "{}: {}, quorate with {free_mib} MiB free",
                    swap.member, swap.stop
                )
            }
            Self::LiveCopy { member, reader } => match reader {
                Some(reader) => write!(f, "{member}: live copy, opened by {reader}"),
                None => write!(f, "{member}: live copy, restored"),
            },
            Self::IdleCopy { member, reader } => {
                write!(f, "{member}: idle copy, opened by {reader}")
            }
            Self::Displace(member) => write!(f, "{member}: directory replaced while running"),
        }
    }
}
