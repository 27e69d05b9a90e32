//! The server's configuration and thread timing, as far as they change how it calls the core.

use std::time::Duration;

use quorate_core::machine::node::ProposalBatcher;
use quorate_core::protocol::interface::PurgeDelay;

use crate::runtime::random::Stream;

/// One machine's way of driving the core. Each deviation from the server's defaults has a
/// probability below one half, so a run without this source of randomness uses the defaults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variation {
    /// The value of `--initial-election-tick-advance`, which also enables campaign on restart.
    pub(super) advances_ticks: bool,
    /// Whether obsolete WAL segments are deleted in the background instead of by the WAL writer.
    pub(super) defers_purges: bool,
    /// Whether the watches learn of a new revision late, as they do on a busy IO thread. Further
    /// writes, compactions and snapshots can then come first.
    pub(super) delays_watches: bool,
    /// Whether queries for the peers' versions fail.
    pub(super) misses_versions: bool,
    /// How long the WAL stays after a checkpoint. The server's delay would outlast a run, and no
    /// follower would need a snapshot, so most machines run as with `--max-wals=1`.
    pub(super) purge_delay: PurgeDelay,
    /// A batching threshold that the simulator's few clients can reach.
    batching_threshold: Option<usize>,
}

impl Variation {
    /// The server with its default flags.
    pub(super) const SERVER: Self = Self {
        advances_ticks: true,
        defers_purges: true,
        delays_watches: false,
        misses_versions: false,
        batching_threshold: None,
        purge_delay: PurgeDelay {
            time: Duration::from_secs(600),
            bytes: 256_000_000,
        },
    };

    pub(super) fn sample(stream: &mut Stream) -> Self {
        Self {
            advances_ticks: !stream.chance(150_000),
            defers_purges: !stream.chance(200_000),
            delays_watches: stream.chance(400_000),
            misses_versions: stream.chance(200_000),
            batching_threshold: stream.chance(450_000).then(|| *stream.pick(&[4, 6])),
            purge_delay: match stream.chance(300_000) {
                true => PurgeDelay {
                    time: Duration::from_millis(*stream.pick(&[50, 500, 5000])),
                    bytes: *stream.pick(&[2 << 10, 16 << 10, u64::MAX]),
                },
                false => PurgeDelay::default(),
            },
        }
    }

    pub(super) fn batcher(self) -> ProposalBatcher {
        let threshold = self.batching_threshold;
        threshold.map_or_else(ProposalBatcher::default, ProposalBatcher::with_threshold)
    }
}
