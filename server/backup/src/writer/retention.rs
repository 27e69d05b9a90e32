//! Chooses the retention period: the longest that any current member has in its [`Marker`]. A
//! leader with a shorter one would otherwise delete what the other members keep.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Context;
use crate::marker::Marker;

#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The period of each other member. It outlasts a listing that misses the member's marker,
    /// which can happen while the marker moves to a new path.
    periods: BTreeMap<u64, Duration>,
    /// The paths of the markers of former members.
    stale: Vec<String>,
}

impl Retention {
    pub(super) fn on_markers(&mut self, context: &Context, mut markers: Vec<Marker>) {
        let is_member = |id: &u64| context.members.contains(id);
        let stale = markers.extract_if(.., |it| !is_member(&it.member));
        self.stale = stale.map(|it| it.path).collect();
        self.periods.retain(|member, _| is_member(member));
        // If a member has several markers, the last insertion keeps the longest period.
        markers.sort_by_key(|it| it.retention);
        markers.retain(|it| it.member != context.settings.member);
        let periods = markers.iter().map(|it| (it.member, it.retention));
        self.periods.extend(periods);
    }

    /// Returns `None` if a member keeps backups forever.
    pub(super) fn period(&self, context: &Context) -> Option<Duration> {
        let own = context.settings.retention?;
        let longest = self.periods.values().copied().fold(own, Duration::max);
        Some(longest).filter(|it| *it != Duration::MAX)
    }

    pub(super) fn take_stale_markers(&mut self) -> Vec<String> {
        std::mem::take(&mut self.stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_period_of_a_current_member_applies() {
        let seconds = Duration::from_secs;
        let marker = |member, period| Marker::new("7", member, period, 0);
        let (mut retention, mut context) = (Retention::default(), Context::default());
        context.settings.member = 1;
        context.settings.retention = Some(seconds(10));
        context.members = vec![1, 2, 3];
        let mut period_after = |markers: &[Marker]| {
            retention.on_markers(&context, markers.to_vec());
            (retention.period(&context), retention.take_stale_markers())
        };
        let (longer, removed) = (marker(2, seconds(30)), marker(4, Duration::MAX));
        let listing = [longer, marker(2, seconds(5)), removed.clone()];
        let expected = (Some(seconds(30)), vec![removed.path]);
        assert_eq!(period_after(&listing), expected);
        assert_eq!(period_after(&[]).0, Some(seconds(30)));
        assert_eq!(period_after(&[marker(2, seconds(5))]).0, Some(seconds(10)));
        assert_eq!(period_after(&[marker(3, Duration::MAX)]).0, None);
    }
}
