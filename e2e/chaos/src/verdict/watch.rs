//! Missed watch events: committed changes that fall into the gap between a watch and the watch that
//! resumes it, or between a list and the watch that follows it.
//!
//! The proxy sees every response. A gap is an error if no watch delivered a change, and no read in
//! the rest of the run could have returned it: the client follows the range, but cannot know that
//! change. A prompt list of the range closes the gap. Any other read or watch may be a periodic
//! resync, or may belong to another part of the program, and leaves a warning.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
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

pub(super) fn is_exercised(trace: &Trace) -> bool {
    trace.watches.iter().enumerate().any(|(index, old)| {
        interrupted_at(trace, old).is_some_and(|interrupted| {
            let mut later = trace.watches[index + 1..].iter();
            let new = later.find(|it| it.keys() == old.keys() && it.created >= interrupted);
            let until = new.and_then(|it| trace.calls[it.call].reply.as_ref());
            changes_from(
                trace,
                old,
                old.next,
                until.map(|it| it.revision.successor()),
            )
            .next()
            .is_some()
        })
    })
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
        // Each watcher that was interrupted before the change needs its own replacement.
        let is_behind = |it: &&&Watch| {
            it.created <= ended
                && it.next <= first_missed
                && it.ended.is_some_and(|(at, _)| at >= ended)
                && interrupted_at(trace, it).is_some()
        };
        let resumes = |it: &Watch| it.start <= first_missed && it.created >= interrupted;
        if later().filter(|(_, it)| resumes(it)).count() >= watches.iter().filter(is_behind).count()
        {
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
                && new.start > first_missed
                && ended <= sent + LIST_GRACE
                && trace.time_without(ended, sent, |_| true) <= RESUME_MAX
                && new.request.filters == old.request.filters
                && !watches[..*position].iter().any(continues)
        })?;
        let (missed, is_proven) = self.unread(new, old.next, trace.calls[old.call].sent)?;
        let message = format!(
            "the client resumed its watch on {} at revision {} and never saw {missed}",
            new.keys(),
            new.start
        );
        Some(self.finding(new, old.call, is_proven, message))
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
        let (missed, is_proven) = self.unread(watch, raced, call.sent)?;
        let message = format!(
            "the client read {} at revision {}, then watched it without a start revision and never \
             saw {missed}",
            watch.keys(),
            list.success()?.revision
        );
        Some(self.finding(watch, *index, is_proven, message))
    }

    /// Describes the changes from revision `from` up to the start of `watch` that no prompt list
    /// after `since` made up for, and returns whether the client cannot know one of them at all.
    fn unread(&self, watch: &Watch, from: Revision, since: Time) -> Option<(String, bool)> {
        let first = self.reads.partition_point(|(_, read)| read.sent < since);
        let calls = self.reads[first..].iter().map(|(_, call)| *call);
        let reads = calls.flat_map(|call| {
            call.request
                .ranges()
                .into_iter()
                .map(move |range| Read { call, range })
        });
        let reads: Vec<_> = reads
            .filter(|it| it.keys().overlaps(watch.keys()))
            .collect();
        let prompt =
            &reads[..reads.partition_point(|it| self.is_within_grace(watch, it.call.sent))];
        let is_listed = |&(revision, change): &(Revision, &Change)| {
            prompt
                .iter()
                .any(|it| it.may_return(watch, revision, change) && it.lists(watch, change))
        };
        let may_be_known = |&(revision, change): &(Revision, &Change)| {
            let delivers = |it: &Watch| {
                it.selects(change)
                    && it.start <= revision
                    && (revision < it.next || it.ended.is_none())
            };
            reads
                .iter()
                .any(|it| it.may_return(watch, revision, change))
                || self.trace.watches.iter().any(delivers)
        };
        let changes = changes_from(self.trace, watch, from, Some(watch.start));
        let missed: Vec<_> = changes.filter(|it| !is_listed(it)).collect();
        let ((first, change), (last, _)) = (missed.first()?, missed.last()?);
        let key = Keys(&change.key, &[]);
        let text = match first == last {
            true => format!("revision {first}, which changed {key}"),
            false => format!("revisions {first}-{last}, starting with {key}"),
        };
        Some((text, !missed.iter().all(may_be_known)))
    }

    /// Time does not count while a member is unreachable, because a list may be stuck connecting.
    fn is_within_grace(&self, watch: &Watch, time: Time) -> bool {
        let hides_requests = |kind| matches!(kind, Kind::Blackhole | Kind::Crash);
        self.trace.time_without(watch.created, time, hides_requests) <= LIST_GRACE
    }

    fn finding(
        &self,
        watch: &Watch,
        earlier_call: usize,
        is_proven: bool,
        message: String,
    ) -> Finding {
        let trace = self.trace;
        let is_proven =
            is_proven && !trace.has_opaque_reads && !self.is_within_grace(watch, trace.end);
        let calls = [earlier_call, watch.call];
        Verdict::MissedEvents.found(is_proven, watch.created, &calls, message)
    }
}

/// A range request, alone or in a transaction.
struct Read<'t> {
    call: &'t Call,
    range: &'t pb::RangeRequest,
}

impl Read<'_> {
    fn keys(&self) -> Keys<'_> {
        Keys(&self.range.key, &self.range.range_end)
    }

    /// Returns whether the response could reflect `change`, which precedes `watch`.
    fn may_return(&self, watch: &Watch, revision: Revision, change: &Change) -> bool {
        let read_at = match self.call.success() {
            _ if self.range.revision > 0 => self.call.head.with_number(self.range.revision),
            Some(reply) if reply.revision.number > 0 => reply.revision,
            // A list that was attempted after the watch is presumably retried until it succeeds.
            None if self.call.sent < watch.created => return false,
            _ => watch.start,
        };
        // A count reveals nothing about any one key, unless the range has only that key.
        let is_count = self.range.count_only && !self.range.range_end.is_empty();
        !is_count && read_at >= revision && self.keys().contains(&change.key)
    }

    /// Returns whether this is a list of the watched range, or the page of one that has `change`.
    fn lists(&self, watch: &Watch, change: &Change) -> bool {
        let range = self.range;
        let is_in_key_order = range.sort_target() == pb::range_request::SortTarget::Key
            && range.sort_order() != pb::range_request::SortOrder::Descend;
        let last = self.call.success().and_then(|it| it.truncated_at.as_ref());
        let has_values = !range.keys_only && !range.count_only;
        (has_values || change.value.is_none())
            && (!range.range_end.is_empty() || watch.request.range_end.is_empty())
            && last.is_none_or(|last| is_in_key_order && change.key <= *last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan;
    use crate::trace::Request;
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
        run.at(5000);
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
        let resets =
            (0..100).flat_map(|seed| plan::generate(seed, &[Kind::WatchReset], Duration::ZERO));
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

    #[test]
    fn only_a_prompt_and_complete_list_closes_a_gap() {
        let Request::Range(all) = list("/a/") else {
            unreachable!()
        };
        let with = |change: fn(&mut pb::RangeRequest)| {
            let mut range = all.clone();
            change(&mut range);
            Request::Range(range)
        };
        for (read, time_ms, last_key, expected) in [
            (with(|it| it.count_only = true), 600, None, Error),
            (with(|it| it.revision = 2), 600, None, Error),
            (with(|it| it.keys_only = true), 600, None, Warning),
            (with(|it| it.limit = 1), 600, Some("/a/1"), Warning),
            (list("/a/"), 4000, None, Warning),
        ] {
            let mut run = broken_watch();
            run.watch("/a/", 0);
            run.at(time_ms).call(read.clone());
            let reply = run.trace.calls.last_mut().unwrap().reply.as_mut();
            reply.unwrap().truncated_at = last_key.map(Into::into);
            assert_eq!(severities(run), [expected], "{read:?}");
        }
    }

    #[test]
    fn a_second_watcher_that_resumes_correctly_does_not_hide_a_gap() {
        for (start, expected) in [(0, Some(&Warning)), (2, None)] {
            let mut run = Run::new();
            let streams = [run.watch("/a/", 2), run.watch("/a/", 2)];
            for mut stream in streams {
                run.at(500).end(&mut stream, WatchEnd::Broken);
            }
            run.call(put("/a/1", "v"));
            run.at(600).watch("/a/", 2);
            run.watch("/a/", start);
            assert_eq!(severities(run).first(), expected);
        }
    }
}
