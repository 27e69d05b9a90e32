//! Lists that are answered from a cache: it asks how far its watch has come until that is far enough.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::heartbeats::heartbeat;
use super::report::{Figure, Target};
use super::server::Server;
use super::watcher::Watcher;
use super::writer::{Pace, Writer};
use super::{Bench, NODE_LEASES, OBJECTS, Scale};
use crate::quantile::quantile_ms;

const NODES: u64 = 5_000;
const EVENTS_PER_SECOND: u32 = 5_000;
/// Watches; all events are for the first one.
const WATCHES: usize = 10;
const INTERVAL: Duration = Duration::from_millis(100);
/// After that a list gives up.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) struct Progress {
    nodes: Writer,
    time: Duration,
}

impl Bench for Progress {
    const NAME: &'static str = "progress";
    const FIGURES: &'static [Figure] = &[
        Figure {
            what: "p99.9 time for a watch to reach the requested revision",
            unit: "ms",
            target: Target::AtMost(10.0),
        },
        Figure {
            what: "events delivered after a progress notification that covered them",
            unit: "events",
            target: Target::AtMost(0.0),
        },
    ];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        let keys = (0..NODES).map(|node| OBJECTS.heartbeat(node, 0).0);
        let mut nodes = Writer::new(server, keys)?;
        nodes.create(&mut heartbeat)?;
        Ok(Self {
            nodes,
            time: scale.time,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let caches = scope.spawn(|| {
                let asked = ask_again_and_again(server, self.time);
                is_over.store(true, Ordering::Relaxed);
                asked
            });
            let written = self.nodes.write(
                0..NODES as usize,
                Pace::PerSecond(EVENTS_PER_SECOND),
                &mut heartbeat,
                &mut |_| !is_over.load(Ordering::Relaxed),
            );
            let (waits, too_early) = caches.join().expect("no panic")?;
            written?;
            let p999 = quantile_ms(waits.into_iter(), 0.999);
            Ok(vec![p999, too_early as f64])
        })
    }
}

/// How far a watch has come, and what it is to reach.
#[derive(Default)]
struct Reached {
    progress: i64,
    asked: VecDeque<(i64, Instant)>,
}

impl Reached {
    /// Takes what was asked for up to this revision: how long each of it took.
    fn on_progress(&mut self, revision: i64, at: Instant) -> Vec<Duration> {
        self.progress = self.progress.max(revision);
        let is_reached = |(asked, _): &&(i64, Instant)| *asked <= revision;
        let count = self.asked.iter().take_while(is_reached).count();
        let reached = self.asked.drain(..count);
        reached
            .map(|(_, since)| at.saturating_duration_since(since))
            .collect()
    }
}

/// Asks all watches for the newest revision, and again until each has reached it. Gives all waits, and how many events came
/// after progress that promised that they had come.
fn ask_again_and_again(server: &Server, time: Duration) -> Result<(Vec<Duration>, usize), String> {
    let quiet = (1..WATCHES).map(|number| format!("/registry/type-{number}/"));
    let prefixes: Vec<_> = std::iter::once(NODE_LEASES.to_owned())
        .chain(quiet)
        .collect();
    let mut watcher = Watcher::new(server, &prefixes, server.revision()?)?;
    let mut watches: Vec<_> = prefixes.iter().map(|_| Reached::default()).collect();
    let (mut waits, mut too_early) = (Vec::new(), 0);
    let began = Instant::now();
    // A watch tells nothing before the first revision that it was made for.
    let mut next = began + INTERVAL;
    loop {
        let is_over = began.elapsed() >= time;
        if is_over && watches.iter().all(|watch| watch.asked.is_empty()) {
            return Ok((waits, too_early));
        }
        if began.elapsed() > time + PATIENCE {
            return Err(server.fail(&"timed out waiting for a watch progress notification"));
        }
        if Instant::now() >= next {
            next += INTERVAL;
            if !is_over {
                let revision = server.revision()?;
                let now = Instant::now();
                for watch in &mut watches {
                    watch.asked.push_back((revision, now));
                }
            }
            watcher.ask_for_progress();
        }
        for (number, response, at) in watcher.turn(Some(next))? {
            let watch = &mut watches[number];
            if response.events.is_empty() {
                let revision = response.header.unwrap_or_default().revision;
                waits.extend(watch.on_progress(revision, at));
            }
            let revisions = response.events.into_iter().filter_map(|event| event.kv);
            too_early += revisions
                .filter(|kv| kv.mod_revision <= watch.progress)
                .count();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_lasts_from_the_first_question_until_a_revision_that_is_new_enough() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let mut watch = Reached::default();
        watch.asked.extend([(10, at(0)), (20, at(100))]);
        assert!(watch.on_progress(9, at(1)).is_empty());
        assert_eq!(watch.on_progress(15, at(101)), [Duration::from_millis(101)]);
        assert_eq!(watch.on_progress(20, at(102)), [Duration::from_millis(2)]);
        assert_eq!(watch.progress, 20);
    }
}
