//! Compares the two servers' outcomes, and separates regressions from chance.
//!
//! Some outcomes are random on both servers, such as the member on which a client reopens a stream.
//! So each cell has a score: the rounds in which its clients lost more on Quorate, minus those in
//! which they lost more on etcd. A regression needs a score of four fifths of the maximum number of
//! rounds.
//!
//! Measured losses, such as numbers of failed requests, rarely tie, so one of their many cells
//! would reach that score by chance. Their medians must also differ by more than etcd's rounds
//! differ from each other.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::super::preset::Preset;
use crate::stats::median;

/// The most that one leader change delays the expiry of the Go client's abandoned lease: its TTL of
/// 10 s, the election timeout that a new leader adds, and the expiry scan.
const LEASE_RESTART_SECONDS: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Server {
    Quorate,
    Etcd,
}

/// The settings of one run, apart from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Case {
    pub(super) fault: Preset,
    pub(super) password: bool,
    pub(super) mutual_tls: bool,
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
    LeaderWatch,
    LeaderKeepAlive,
    Transactions,
    Lists,
    LeaseExpiry,
    FanOut,
    LargeReads,
    WriteBehindReads,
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
    /// The size of the loss, which exceeds 1 only for a [measured](Item::is_measured) item.
    pub(super) size: usize,
}

/// The unit of comparison: one item of the clients that differ at most in their version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Cell {
    #[serde(flatten)]
    pub(super) case: Case,
    pub(super) item: Item,
    pub(super) all_endpoints: bool,
    /// `None` for items that use every member: lease expiry, and writes with all endpoints.
    pub(super) role: Option<Role>,
}

/// One server's results in a cell.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Losses {
    /// The total size of the clients' losses, in each round.
    pub(super) lost: Vec<usize>,
    /// The largest loss of one client in one round.
    #[serde(skip)]
    largest: usize,
    pub(super) errors: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    Worse,
    /// Quorate did worse, as the price of a gain. See [`Matrix::is_price_of_a_move`] and
    /// [`Matrix::is_price_of_confirmed_renewals`].
    Exempt,
    /// Quorate did worse in some round, but too rarely or by too little to rule out chance.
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
            let mut cells = BTreeMap::<_, Vec<_>>::new();
            for outcome in outcomes {
                cells
                    .entry(Cell::new(case, outcome))
                    .or_default()
                    .push(outcome);
            }
            for (cell, outcomes) in cells {
                let losses = &mut self.cells.entry(cell).or_default()[server];
                losses.lost.push(outcomes.iter().map(|it| it.size).sum());
                for outcome in outcomes {
                    losses.largest = losses.largest.max(outcome.size);
                    let describe = |error| format!("{error} (client {})", outcome.version);
                    losses.errors.extend(outcome.error.as_ref().map(describe));
                }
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
                score if score >= self.threshold() && !cell.is_within_spread(losses) => {
                    let is_exempt = self.is_price_of_a_move(cell, &losses[0])
                        || self.is_price_of_confirmed_renewals(cell);
                    match is_exempt {
                        true => Verdict::Exempt,
                        false => Verdict::Worse,
                    }
                }
                _ if cell.compare(losses).any(Ordering::is_gt) => Verdict::Unconfirmed,
                0 => Verdict::Same,
                _ => Verdict::Better,
            },
            quorate: losses[0].clone(),
            etcd: losses[1].clone(),
        };
        self.cells.iter().map(row).collect()
    }

    /// Returns whether `cell` is a late lease expiry that a move away from a cut link explains.
    ///
    /// etcd keeps its leader, and fails the requests behind that link for as long as it is cut.
    /// Quorate moves leadership, which restarts every lease. The exemption covers one restart, and
    /// holds only if the move made fewer transactions fail behind the link, over all rounds.
    fn is_price_of_a_move(&self, cell: &Cell, quorate: &Losses) -> bool {
        let behind_the_link = Cell {
            item: Item::Transactions,
            role: Some(Role::FaultyFollower),
            ..cell.clone()
        };
        let total = |losses: &Losses| losses.lost.iter().sum::<usize>();
        let fails_less = |[quorate, etcd]: &[Losses; 2]| total(quorate) < total(etcd);
        (cell.case.fault, cell.item) == (Preset::OneLinkCut, Item::LeaseExpiry)
            && quorate.largest <= LEASE_RESTART_SECONDS
            && self.cells.get(&behind_the_link).is_some_and(fails_less)
    }

    /// Returns whether `cell` is a short lease that an outage of the whole cluster has outlasted.
    ///
    /// etcd's leader renews without a quorum until it steps down, which saves some of those leases.
    /// The exemption holds only if the outage is too long for that TTL on etcd too, in every round.
    fn is_price_of_confirmed_renewals(&self, cell: &Cell) -> bool {
        let mut lost_on_etcd = BTreeMap::<usize, usize>::new();
        for (other, [_, etcd]) in &self.cells {
            if (other.case, other.item) == (cell.case, cell.item) {
                for (round, lost) in etcd.lost.iter().enumerate() {
                    *lost_on_etcd.entry(round).or_default() += lost;
                }
            }
        }
        (cell.case.fault, cell.item) == (Preset::PeerConnectionsForgotten, Item::ShortLeases)
            && lost_on_etcd.values().all(|lost| *lost > 0)
    }

    fn threshold(&self) -> isize {
        (4 * self.rounds_max).div_ceil(5) as isize
    }
}

impl Case {
    pub(super) fn credentials(self) -> &'static str {
        match (self.password, self.mutual_tls) {
            (false, false) => "no password",
            (true, false) => "with password",
            (false, true) => "mutual TLS",
            (true, true) => "mutual TLS with password",
        }
    }
}

impl Cell {
    fn new(case: Case, outcome: &Outcome) -> Self {
        let has_role = match outcome.item {
            Item::Writes => !outcome.all_endpoints,
            Item::LeaseExpiry => false,
            _ => true,
        };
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

    /// Returns whether the variation among etcd's rounds explains a measured item's excess loss.
    fn is_within_spread(&self, [quorate, etcd]: &[Losses; 2]) -> bool {
        let typical = |losses: &Losses| median(losses.lost.iter().map(|&it| it as f64));
        let highest = etcd.lost.iter().max().unwrap_or(&0);
        let lowest = etcd.lost.iter().min().unwrap_or(&0);
        self.item.is_measured() && typical(quorate) - typical(etcd) <= (highest - lowest) as f64
    }

    fn score(&self, losses: &[Losses; 2]) -> isize {
        self.compare(losses).map(|it| it as isize).sum()
    }
}

impl Item {
    /// Returns whether a loss is a number of requests, watchers or seconds.
    pub(super) fn is_measured(self) -> bool {
        matches!(
            self,
            Self::Transactions | Self::Lists | Self::LeaseExpiry | Self::FanOut | Self::LargeReads
        )
    }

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
            Self::LeaderWatch => "leader watch",
            Self::LeaderKeepAlive => "leader keep-alive",
            Self::Transactions => "transactions",
            Self::Lists => "lists",
            Self::LeaseExpiry => "lease expiry",
            Self::FanOut => "fan-out",
            Self::LargeReads => "large reads",
            Self::WriteBehindReads => "write behind reads",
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
        write!(out, "{}, {}", self.fault.title(), self.credentials())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays rounds for as long as the matrix asks for them. Each round lists how much of `item`
    /// two followers' clients lose in total on Quorate and on etcd.
    fn play(item: Item, rounds: &[(usize, usize)]) -> Verdict {
        let case = Case {
            fault: Preset::LeaderKilled,
            password: false,
            mutual_tls: false,
        };
        let outcomes = |lost: usize| {
            [lost / 2, lost.div_ceil(2)].map(|size| Outcome {
                version: "3.7".to_owned(),
                all_endpoints: true,
                role: Role::Follower,
                item,
                error: (size > 0).then(String::new),
                size,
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
    fn more_failed_requests_are_a_regression_even_if_etcd_fails_some() {
        let rounds = [(31, 2), (28, 4), (90, 2), (30, 3)];
        assert_eq!(play(Item::Lists, &rounds), Verdict::Worse);
        assert_eq!(play(Item::Lists, &[(1, 0); 4]), Verdict::Worse);
    }

    #[test]
    fn only_measured_items_get_the_benefit_of_the_spread() {
        let rounds = [(1, 0), (2, 1), (1, 0), (2, 1)];
        assert_eq!(play(Item::Transactions, &rounds), Verdict::Unconfirmed);
        assert_eq!(play(Item::Lock, &rounds), Verdict::Worse);
    }

    #[test]
    fn a_late_expiry_is_exempt_only_as_the_price_of_leaving_a_cut_link() {
        let verdict = |fault, seconds_late, failed_transactions| {
            let outcomes = |sizes: [usize; 2]| {
                let items = [Item::LeaseExpiry, Item::Transactions].into_iter();
                let outcomes = items.zip(sizes).map(|(item, size)| Outcome {
                    version: "3.7".to_owned(),
                    all_endpoints: false,
                    role: Role::FaultyFollower,
                    item,
                    error: (size > 0).then(String::new),
                    size,
                });
                outcomes.collect::<Vec<_>>()
            };
            let case = Case {
                fault,
                password: false,
                mutual_tls: true,
            };
            let quorate = outcomes([seconds_late, failed_transactions]);
            let mut matrix = Matrix::new(1);
            matrix.add_round(case, &quorate, &outcomes([0, 14]));
            matrix.rows().pop().unwrap().verdict
        };
        assert_eq!(verdict(Preset::OneLinkCut, 10, 6), Verdict::Exempt);
        assert_eq!(verdict(Preset::OneLinkCut, 20, 6), Verdict::Worse);
        assert_eq!(verdict(Preset::OneLinkCut, 10, 14), Verdict::Worse);
        assert_eq!(verdict(Preset::OneLinkFlaps, 10, 6), Verdict::Worse);
    }

    #[test]
    fn short_leases_are_exempt_only_if_forgotten_connections_cost_etcd_some_too() {
        let verdict = |fault, lost_on_etcd| {
            let outcome = |size| Outcome {
                version: "3.7".to_owned(),
                all_endpoints: false,
                role: Role::FaultyFollower,
                item: Item::ShortLeases,
                error: (size > 0).then(String::new),
                size,
            };
            let case = Case {
                fault,
                password: false,
                mutual_tls: false,
            };
            let mut matrix = Matrix::new(1);
            matrix.add_round(case, &[outcome(3)], &[outcome(lost_on_etcd)]);
            matrix.rows().pop().unwrap().verdict
        };
        assert_eq!(
            verdict(Preset::PeerConnectionsForgotten, 1),
            Verdict::Exempt
        );
        assert_eq!(verdict(Preset::PeerConnectionsForgotten, 0), Verdict::Worse);
        assert_eq!(verdict(Preset::PeerConnectionsReset, 1), Verdict::Worse);
    }

    #[test]
    fn reordered_writes_count_once_per_run() {
        assert_eq!(play(Item::Writes, &[(2, 1)]), Verdict::Same);
        assert_eq!(play(Item::Writes, &[(1, 0); 4]), Verdict::Worse);
    }
}
