//! Missed watch events: committed changes that fall into the gap between a watch and the watch that
//! resumes it, or between a list and the watch that follows it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sim::scenario::chaos::Kind;

use super::finding::{Finding, Verdict};
use crate::trace::{Call, Change, Keys, Revision, Time, Trace, Watch, WatchEnd};

/// A client may watch first and list afterwards, if it starts the list within this time.
const LIST_GRACE: Duration = Duration::from_secs(1);
/// A watch that is created this much later is a new one, and does not resume an earlier one.
const RESUME_MAX: Duration = Duration::from_secs(10);
/// A confirmation that was sent this shortly before the connection closed may not have been read.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(250);
/// One finding is reported, so a few candidates suffice. This bounds the cost of a long trace.
const FINDINGS_MAX: usize = 8;

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    let reads = trace.calls.iter().enumerate();
    let reads: Vec<_> = reads
        .filter(|it| !it.1.request.reads().is_empty())
        .collect();
    let mut by_range: BTreeMap<Keys<'_>, Vec<&Watch>> = BTreeMap::new();
    for watch in &trace.watches {
        by_range.entry(watch.keys()).or_default().push(watch);
    }
    let gaps = Gaps { trace, reads };
    let per_range = by_range.values().flat_map(|watches| {
        let resumes = (0..watches.len()).filter_map(|index| gaps.after_watch(watches, index));
        let lists = watches.iter().filter_map(|watch| gaps.after_list(watch));
        resumes.take(FINDINGS_MAX).chain(lists.take(FINDINGS_MAX))
    });
    per_range.collect()
}

/// Returns the time from which the client had a reason to replace `watch`, or `None` if the watch
/// is still open or the client closed it while it was healthy.
pub(super) fn interrupted_at(trace: &Trace, watch: &Watch) -> Option<Time> {
    let (ended, end) = watch.ended?;
    let call = &trace.calls[watch.call];
    let silencing = trace.injected().filter(|it| {
        let is_affected = match it.fault.kind {
            Kind::Partition | Kind::Blackhole | Kind::Overload => it.member == call.member,
            Kind::WatchReset | Kind::WatchStall => it.connection == Some(call.connection),
            _ => false,
        };
        is_affected && it.began <= ended && it.ended.is_none_or(|it| ended <= it)
    });
    let broken = (end != WatchEnd::Closed).then_some(ended);
    silencing.map(|it| it.began).chain(broken).min()
}

/// Returns the changes from revision `from` onward that `watch` selects.
pub(super) fn changes_from<'t>(
    trace: &'t Trace,
    watch: &'t Watch,
    from: Revision,
    until: Option<Revision>,
) -> impl Iterator<Item = (Revision, &'t Change)> {
    let commits = trace.history.range(from..);
    let commits = commits.take_while(move |(it, _)| until.is_none_or(|until| **it < until));
    let changes = commits.flat_map(|(revision, it)| it.changes.iter().map(|it| (*revision, it)));
    changes.filter(|(_, change)| watch.selects(change))
}

struct Gaps<'t> {
    trace: &'t Trace,
    /// The calls that read keys, each with its index.
    reads: Vec<(usize, &'t Call)>,
}

impl Gaps<'_> {
    /// Checks how `watches[index]` was resumed. All `watches` have the same range.
    fn after_watch(&self, watches: &[&Watch], index: usize) -> Option<Finding> {
        let (trace, old) = (self.trace, watches[index]);
        let (interrupted, (ended, end)) = (interrupted_at(trace, old)?, old.ended?);
        let is_unconfirmed = end == WatchEnd::Broken && ended < old.created + CONFIRMATION_DELAY;
        if old.request.start_revision == 0 && old.deliveries.is_empty() && is_unconfirmed {
            return None;
        }
        let (first_missed, _) = changes_from(trace, old, old.next, None).next()?;
        let later = || (index + 1..watches.len()).map(|position| (position, watches[position]));
        if later().any(|(_, it)| it.start <= first_missed) {
            return None;
        }
        let (_, new) = later().find(|(position, new)| {
            let sent = trace.calls[new.call].sent;
            // Several watchers can share a range, and `new` may continue another one correctly.
            let continues = |other: &&Watch| {
                other.call != old.call
                    && new.request.start_revision != 0
                    && other.ended.is_some_and(|(ended, _)| interrupted <= ended)
                    && (other.next <= new.start)
                    && (changes_from(trace, other, other.next, Some(new.start)).next()).is_none()
            };
            interrupted <= sent
                && ended <= sent + LIST_GRACE
                && trace.time_without(ended, sent, |_| true) <= RESUME_MAX
                && new.request.filters == old.request.filters
                && !watches[..*position].iter().any(continues)
        })?;
        let missed = self.unread(new, old.next, trace.calls[old.call].sent)?;
        let message = format!(
            "the client resumed its watch on {} at revision {} and never saw {missed}",
            new.keys(),
            new.start
        );
        Some(self.finding(new, old.call, message))
    }

    /// Checks a watch "from now" that follows a read of the same range.
    fn after_list(&self, watch: &Watch) -> Option<Finding> {
        let trace = self.trace;
        let call = &trace.calls[watch.call];
        if watch.request.start_revision != 0 {
            return None;
        }
        // Only a change that raced with the request proves a gap. The client may have skipped
        // earlier changes on purpose, such as its own writes.
        let raced = call.head.successor();
        changes_from(trace, watch, raced, Some(watch.start)).next()?;
        let before = &self.reads[..self.reads.partition_point(|(index, _)| *index < watch.call)];
        let recent = before.iter().rev();
        let mut recent = recent.take_while(|(_, read)| call.sent <= read.sent + LIST_GRACE);
        let (index, list) = recent.find(|(_, read)| {
            read.request.reads().contains(&watch.keys())
                && read.success().is_some_and(|reply| reply.at <= call.sent)
        })?;
        let missed = self.unread(watch, raced, call.sent)?;
        let message = format!(
            "the client read {} at revision {}, then watched it without a start revision and never \
             saw {missed}",
            watch.keys(),
            list.success()?.revision
        );
        Some(self.finding(watch, *index, message))
    }

    /// Describes the changes from revision `from` up to the start of `watch` that no read between
    /// `since` and the end of the grace period made up for. Returns `None` if there are none.
    fn unread(&self, watch: &Watch, from: Revision, since: Time) -> Option<String> {
        let first = self.reads.partition_point(|(_, read)| read.sent < since);
        let reads = self.reads[first..].iter().map(|(_, read)| *read);
        let reads = reads.take_while(|read| self.is_within_grace(watch, read.sent));
        let mut latest: BTreeMap<Keys<'_>, Revision> = BTreeMap::new();
        for read in reads {
            // A list that was attempted after the watch is presumably retried until it succeeds.
            let revision = match read.success() {
                _ if read.sent >= watch.created => watch.start,
                Some(reply) if reply.revision.number > 0 => reply.revision,
                Some(_) => watch.start,
                None => continue,
            };
            for keys in read.request.reads() {
                let known = latest.entry(keys).or_default();
                *known = revision.max(*known);
            }
        }
        latest.retain(|keys, revision| *revision >= from && keys.overlaps(watch.keys()));
        let is_read = |(revision, change): &(Revision, &Change)| {
            let mut reads = latest.iter();
            reads.any(|(keys, read)| read >= revision && keys.contains(&change.key))
        };
        let changes = changes_from(self.trace, watch, from, Some(watch.start));
        let mut missed = changes.filter(|change| !is_read(change));
        let (first, change) = missed.next()?;
        let key = Keys(&change.key, &[]);
        Some(match missed.last().filter(|(last, _)| *last != first) {
            None => format!("revision {first}, which changed {key}"),
            Some((last, _)) => format!("revisions {first}-{last}, starting with {key}"),
        })
    }

    /// Time does not count while a member is unreachable, because a list may be stuck connecting.
    fn is_within_grace(&self, watch: &Watch, time: Time) -> bool {
        let hides_requests = |kind| matches!(kind, Kind::Blackhole | Kind::Crash);
        self.trace.time_without(watch.created, time, hides_requests) <= LIST_GRACE
    }

    fn finding(&self, watch: &Watch, earlier_call: usize, message: String) -> Finding {
        let trace = self.trace;
        let is_proven = !trace.has_opaque_reads && !self.is_within_grace(watch, trace.end);
        let calls = [earlier_call, watch.call];
        Verdict::MissedEvents.found(is_proven, watch.created, &calls, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan;
    use crate::trace::fixture::{Run, list, put};
    use crate::verdict::finding::Severity::{self, Error, Warning};

    /// A watch on `/a/` sees revision 2, breaks, and misses revisions 3 and 4.
    fn broken_watch() -> Run {
        let mut run = Run::new();
        let mut stream = run.watch("/a/", 0);
        run.call(put("/a/1", "v"));
        run.at(500).deliver(&mut stream, 2);
        run.end(&mut stream, WatchEnd::Broken);
        run.call(put("/a/2", "v"));
        run.call(put("/a/3", "v"));
        run
    }

    fn severities(mut run: Run) -> Vec<Severity> {
        run.at(5000);
        let findings = check(&run.finish());
        findings.iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn resuming_from_now_misses_events() {
        let mut run = broken_watch();
        run.watch("/a/", 0);
        run.at(5000).call(list("/a/"));
        let findings = check(&run.finish());
        let expected = "the client resumed its watch on /a/* at revision 5 and never saw revisions \
                        3-4, starting with /a/2";
        assert_eq!(
            (findings[0].severity, &*findings[0].message),
            (Error, expected)
        );
    }

    #[test]
    fn every_generated_reset_of_a_new_watch_can_prove_a_gap() {
        let resets = (0..100).flat_map(|seed| plan::generate(seed, &[Kind::WatchReset]));
        let shortest = resets.map(|fault| fault.duration).min().unwrap();
        let mut run = Run::new();
        let mut stream = run.watch("/a/", 0);
        run.call(put("/a/1", "v"));
        run.at(shortest.as_millis() as u64);
        run.end(&mut stream, WatchEnd::Broken);
        run.watch("/a/", 0);
        assert_eq!(severities(run), [Error]);
    }

    #[test]
    fn resuming_at_the_next_revision_is_correct() {
        for (start, expected) in [(2, vec![]), (3, vec![]), (4, vec![Error])] {
            let mut run = broken_watch();
            run.watch("/a/", start);
            assert_eq!(severities(run), expected, "{start}");
        }
    }

    #[test]
    fn listing_before_or_after_the_new_watch_is_correct() {
        let mut run = broken_watch();
        run.call(list("/a/"));
        run.watch("/a/", 5);
        assert_eq!(severities(run), []);
        let mut run = broken_watch();
        run.watch("/a/", 0);
        run.at(900).call(list("/"));
        assert_eq!(severities(run), []);
    }

    #[test]
    fn a_list_covers_only_its_keys_and_revisions() {
        let mut run = broken_watch();
        run.call(list("/b/"));
        run.watch("/a/", 5);
        assert_eq!(severities(run), [Error]);
        let mut run = broken_watch();
        run.call(list("/a/"));
        run.call(put("/a/4", "v"));
        run.at(600).watch("/a/", 0);
        assert_eq!(severities(run), [Error]);
    }

    #[test]
    fn a_run_that_ends_before_the_client_could_list_proves_nothing() {
        let mut run = broken_watch();
        run.at(4900).watch("/a/", 0);
        assert_eq!(severities(run), [Warning]);
    }

    #[test]
    fn a_watch_that_the_client_closed_is_not_resumed_unless_it_was_silent() {
        for (is_silent, expected) in [(false, vec![]), (true, vec![Error])] {
            let mut run = Run::new();
            let mut stream = run.watch("/a/", 2);
            if is_silent {
                run.fault(Kind::Partition, 0, 1000);
            }
            run.call(put("/a/1", "v"));
            run.at(500).end(&mut stream, WatchEnd::Closed);
            run.watch("/a/", 0);
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn a_second_watcher_that_resumes_correctly_does_not_incriminate_the_first() {
        let mut run = Run::new();
        let (mut slow, mut fast) = (run.watch("/a/", 2), run.watch("/a/", 2));
        run.call(put("/a/1", "v"));
        run.deliver(&mut fast, 2);
        run.end(&mut slow, WatchEnd::Broken);
        run.end(&mut fast, WatchEnd::Broken);
        run.watch("/a/", 3);
        assert_eq!(severities(run), []);
    }

    #[test]
    fn a_write_between_a_list_and_a_watch_from_now_is_missed() {
        for (start, expected) in [(0, vec![Error]), (2, vec![])] {
            let mut run = Run::new();
            run.call(list("/a/"));
            let mut stream = run.at(10).request_watch("/a/", start);
            run.call(put("/a/1", "v"));
            run.at(300).confirm_watch(&mut stream);
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn resuming_beyond_a_restored_revision_misses_the_new_changes() {
        let mut run = broken_watch();
        run.trace.restore(1);
        run.watch("/a/", 3);
        run.call(put("/a/new", "v"));
        assert_eq!(severities(run), [Error]);
    }
}
