//! The flags of self-repair.

use std::time::Duration;

use super::settings::Settings;

/// The settings of self-repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repair {
    /// `--auto-rejoin`.
    pub(crate) auto_rejoin: bool,
    /// `--scrub-interval`, or `None` if scrubbing is disabled.
    pub(crate) scrub_interval: Option<Duration>,
}

impl Repair {
    pub(super) fn new(settings: &Settings) -> Self {
        let interval = settings.duration_or_zero("scrub-interval");
        Self {
            // A forced member must keep its data, whatever its peers say.
            auto_rejoin: settings.bool("auto-rejoin") && !settings.bool("force-new-cluster"),
            scrub_interval: Some(interval).filter(|it| !it.is_zero()),
        }
    }
}
