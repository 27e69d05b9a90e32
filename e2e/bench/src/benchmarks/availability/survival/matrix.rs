//! Compares the two servers' outcomes, and separates regressions from chance.
//!
//! Some outcomes are random on both servers, such as the member on which a client reopens a stream.
//! So each cell has a score: the rounds in which more of its clients lost the item on Quorate,
//! minus those in which more lost it on etcd. A regression needs a score of four fifths of the
//! maximum number of rounds.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::super::fault::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Server {
    Quorate,
    Etcd,
}

/// The settings of one run, apart from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Case {
    pub(super) fault: Fault,
    pub(super) password: bool,
}

/// A piece of client state. `e2e/bench/README.md` says when each one counts as surviving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Item {
    QuietWatch,
    BusyWatch,
    UninterruptedWatch,
    Lock,
    LockWaiter,
    ElectionLeader,
    ElectionStandby,
    ShortLeases,
    Writes,
}

/// The role, when the fault starts, of the member that holds a client's streams. Followers that the
/// fault treats alike share a role, because chance decides which of them wins an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Role {
    Leader,
    FaultyFollower,
    Follower,
}

/// The fate of one item of one client in one run.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) version: String,
    pub(super) all_endpoints: bool,
    pub(super) role: Role,
    pub(super) item: Item,
    /// `None` if the item survived.
    pub(super) error: Option<String>,
}

/// The unit of comparison: one item of the clients that differ at most in their version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Cell {
    #[serde(flatten)]
    pub(super) case: Case,
    pub(super) item: Item,
    pub(super) all_endpoints: bool,
    /// `None` for the writes of clients with all endpoints, which go to every member.
    pub(super) role: Option<Role>,
}

/// One server's results in a cell.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Losses {
    /// The number of clients that lost the item, in each round.
    pub(super) lost: Vec<usize>,
    pub(super) errors: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    Worse,
    /// Quorate did worse in some round, but too rarely to rule out chance.
    Unconfirmed,
    Better,
    Same,
}

#[derive(Debug, Serialize)]
pub(super) struct Row {
    #[serde(flatten)]
    pub(super) cell: Cell,
    pub(super) verdict: Verdict,
    pub(super) quorate: Losses,
    pub(super) etcd: Losses,
}

pub(super) struct Matrix {
    rounds_max: usize,
    cells: BTreeMap<Cell, [Losses; 2]>,
}

impl Matrix {
    pub(super) fn new(rounds_max: usize) -> Self {
        let cells = BTreeMap::new();
        Self { rounds_max, cells }
    }

    pub(super) fn add_round(&mut self, case: Case, quorate: &[Outcome], etcd: &[Outcome]) {
        for (server, outcomes) in [quorate, etcd].into_iter().enumerate() {
            let mut errors = BTreeMap::<_, Vec<_>>::new();
            for outcome in outcomes {
                let errors = errors.entry(Cell::new(case, outcome)).or_default();
                let describe = |error| format!("{error} (client {})", outcome.version);
                errors.extend(outcome.error.as_ref().map(describe));
            }
            for (cell, errors) in errors {
                let losses = &mut self.cells.entry(cell).or_default()[server];
                losses.lost.push(errors.len());
                losses.errors.extend(errors);
            }
        }
    }

    /// Returns the cases with a cell in which Quorate is behind, and that further rounds may still
    /// confirm as a regression.
    pub(super) fn undecided(&self) -> BTreeSet<Case> {
        let cells = self.cells.iter().filter(|(cell, losses)| {
            let score = cell.score(losses);
            let rounds_left = (self.rounds_max - losses[0].lost.len()) as isize;
            (1..self.threshold()).contains(&score) && score + rounds_left >= self.threshold()
        });
        cells.map(|(cell, _)| cell.case).collect()
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        let row = |(cell, losses): (&Cell, &[Losses; 2])| Row {
            cell: cell.clone(),
            verdict: match cell.score(losses) {
                score if score >= self.threshold() => Verdict::Worse,
                _ if cell.compare(losses).any(Ordering::is_gt) => Verdict::Unconfirmed,
                0 => Verdict::Same,
                _ => Verdict::Better,
            },
            quorate: losses[0].clone(),
            etcd: losses[1].clone(),
        };
        self.cells.iter().map(row).collect()
    }

    fn threshold(&self) -> isize {
        (4 * self.rounds_max).div_ceil(5) as isize
    }
}

impl Cell {
    fn new(case: Case, outcome: &Outcome) -> Self {
        let has_role = outcome.item != Item::Writes || !outcome.all_endpoints;
        Self {
            case,
            item: outcome.item,
            all_endpoints: outcome.all_endpoints,
            role: has_role.then_some(outcome.role),
        }
    }

    /// Compares Quorate's losses with etcd's in each round.
    fn compare(&self, [quorate, etcd]: &[Losses; 2]) -> impl Iterator<Item = Ordering> {
        // The number of writers that hit a race is chance. Only its presence counts.
        let limit = match self.item {
            Item::Writes => 1,
            _ => usize::MAX,
        };
        let rounds = quorate.lost.iter().zip(&etcd.lost);
        rounds.map(move |(&ours, &theirs)| ours.min(limit).cmp(&theirs.min(limit)))
    }

    fn score(&self, losses: &[Losses; 2]) -> isize {
        self.compare(losses).map(|it| it as isize).sum()
    }
}

impl Item {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::QuietWatch => "quiet watch",
            Self::BusyWatch => "busy watch",
            Self::UninterruptedWatch => "uninterrupted watch",
            Self::Lock => "lock",
            Self::LockWaiter => "lock waiter",
            Self::ElectionLeader => "election leader",
            Self::ElectionStandby => "election standby",
            Self::ShortLeases => "short leases",
            Self::Writes => "write order",
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Quorate => "Quorate",
            Self::Etcd => "etcd",
        })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let password = if self.password { "with" } else { "no" };
        write!(out, "{}, {password} password", self.fault.title())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays rounds for as long as the matrix asks for them. Each round lists how many of two
    /// followers' clients lose `item` on Quorate and on etcd.
    fn play(item: Item, rounds: &[(usize, usize)]) -> Verdict {
        let case = Case {
            fault: Fault::LeaderKilled,
            password: false,
        };
        let outcomes = |lost| {
            [0, 1].map(|client| Outcome {
                version: "3.7".to_owned(),
                all_endpoints: true,
                role: Role::Follower,
                item,
                error: (client < lost).then(String::new),
            })
        };
        let mut matrix = Matrix::new(5);
        for (number, &(quorate, etcd)) in rounds.iter().enumerate() {
            matrix.add_round(case, &outcomes(quorate), &outcomes(etcd));
            assert_eq!(matrix.undecided().is_empty(), number + 1 == rounds.len());
        }
        matrix.rows()[0].verdict
    }

    #[test]
    fn one_round_suffices_unless_quorate_is_worse() {
        assert_eq!(play(Item::Lock, &[(0, 0)]), Verdict::Same);
        assert_eq!(play(Item::Lock, &[(2, 2)]), Verdict::Same);
        assert_eq!(play(Item::Lock, &[(0, 1)]), Verdict::Better);
    }

    #[test]
    fn a_repeated_loss_is_a_regression_despite_one_tie() {
        assert_eq!(play(Item::Lock, &[(2, 1); 4]), Verdict::Worse);
        let rounds = [(1, 0), (1, 1), (1, 0), (1, 0), (1, 0)];
        assert_eq!(play(Item::Lock, &rounds), Verdict::Worse);
    }

    #[test]
    fn a_loss_that_does_not_repeat_is_still_reported() {
        for rounds in [&[(1, 0), (0, 1)][..], &[(1, 0), (0, 0), (0, 0)]] {
            assert_eq!(play(Item::Lock, rounds), Verdict::Unconfirmed);
        }
    }

    #[test]
    fn reordered_writes_count_once_per_run() {
        assert_eq!(play(Item::Writes, &[(2, 1)]), Verdict::Same);
        assert_eq!(play(Item::Writes, &[(1, 0); 4]), Verdict::Worse);
    }
}
