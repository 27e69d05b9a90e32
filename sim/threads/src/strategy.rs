//! Randomized scheduling strategies. Each run uses one, because they find different races.

use std::collections::BTreeMap;
use std::panic::Location;

use quorate_core::testing::Random;

#[derive(Debug)]
pub(crate) struct Strategy {
    kind: Kind,
    random: Random,
    /// Under PCT, each thread's priority. Under delay injection, the step at which its delay ends.
    ranks: Vec<i64>,
    step: i64,
}

#[derive(Debug)]
enum Kind {
    /// A random walk, which finds races that need several switches close together.
    Walk { mean_steps: usize },
    /// Probabilistic concurrency testing (PCT): the thread with the highest priority runs, and at
    /// random steps it drops to the lowest. This finds races in which one thread lags far behind.
    Pct { mean_steps: usize },
    /// Delays a thread with a probability that falls with each visit to the same line. A line that
    /// runs once is thus preempted about as often as one that runs a thousand times.
    Delay {
        visits: BTreeMap<(usize, u32, u32), usize>,
    },
}

impl Strategy {
    pub(crate) fn new(mut random: Random) -> Self {
        let kind = match random.below(4) {
            0 => Kind::Walk {
                mean_steps: 1 << random.below(7),
            },
            1 => Kind::Pct {
                mean_steps: 4 << random.below(8),
            },
            _ => Kind::Delay {
                visits: BTreeMap::new(),
            },
        };
        Self {
            kind,
            random,
            ranks: Vec::new(),
            step: 0,
        }
    }

    pub(crate) fn add_thread(&mut self) {
        self.ranks.push(match self.kind {
            Kind::Pct { .. } => self.random.below(1 << 16) as i64,
            _ => 0,
        });
    }

    /// Records that `thread` could be preempted at `location`. Returns whether the thread stalls
    /// there, so that all other threads take precedence for a while.
    pub(crate) fn on_point(&mut self, thread: usize, location: &Location<'_>) -> bool {
        self.step += 1;
        let rank = match &mut self.kind {
            Kind::Walk { .. } => None,
            Kind::Pct { mean_steps } => (self.random.below(*mean_steps) == 0).then_some(-self.step),
            Kind::Delay { visits } => {
                let key = (thread, location.line(), location.column());
                let visits = visits.entry(key).or_insert(2);
                *visits += 1;
                let is_delayed = self.random.below(*visits) == 0;
                is_delayed.then(|| self.step + (4 << self.random.below(11)))
            }
        };
        rank.inspect(|rank| self.ranks[thread] = *rank).is_some()
    }

    /// Chooses one of the `runnable` threads. `last` is the thread that ran last.
    pub(crate) fn choose(&mut self, runnable: &[usize], last: usize) -> usize {
        let rank = |thread: &usize| self.ranks[*thread];
        let mean_steps = match self.kind {
            Kind::Pct { .. } => return runnable.iter().copied().max_by_key(rank).unwrap_or(last),
            Kind::Walk { mean_steps } => mean_steps,
            Kind::Delay { .. } => 32,
        };
        let is_ready = |thread: &usize| rank(thread) <= self.step;
        if runnable.contains(&last) && is_ready(&last) && self.random.below(mean_steps) > 0 {
            return last;
        }
        let mut ready = runnable.iter().copied().filter(is_ready);
        let chosen = match ready.clone().count() {
            0 => runnable.iter().copied().min_by_key(rank),
            count => ready.nth(self.random.below(count)),
        };
        let chosen = chosen.expect("a thread is runnable");
        self.ranks[chosen] = 0;
        chosen
    }
}
