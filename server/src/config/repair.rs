//! The flags of self-repair and adaptive availability.

use std::time::Duration;

use super::settings::Settings;

/// The settings that control how a member reacts to faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repair {
    /// `--adaptive-availability`.
    pub(crate) adaptive_availability: bool,
    /// `--auto-rejoin`.
    pub(crate) auto_rejoin: bool,
    /// `--scrub-interval`, or `None` if scrubbing is disabled.
    pub(crate) scrub_interval: Option<Duration>,
}

impl Repair {
    pub(super) fn new(settings: &Settings) -> Self {
        let interval = settings.duration_or_zero("scrub-interval");
        Self {
            adaptive_availability: settings.bool("adaptive-availability"),
            // A forced member must keep its data, whatever its peers say.
            auto_rejoin: settings.bool("auto-rejoin") && !settings.bool("force-new-cluster"),
            scrub_interval: Some(interval).filter(|it| !it.is_zero()),
        }
    }
}
