//! [`MemberConfig`], the configuration that the server uses, and its conversions to and from the
//! public [`Config`], which is exhaustive and cannot gain fields.

use std::ops::Deref;

use quorate_core::wal;

use super::checks::Origin;
use super::repair::Repair;
use super::required_auth::RequiredAuth;
use super::settings::Settings;
use super::{Config, ConfigError, default_host};

/// The complete configuration of a member. Add new settings here.
#[derive(Clone, Debug)]
pub(crate) struct MemberConfig {
    pub(crate) base: Config,
    pub(crate) repair: Repair,
    /// `None` if the member may serve clients while authentication is disabled.
    pub(crate) required_auth: Option<RequiredAuth>,
    /// `--value-cache-bytes`, or `None` for the default budget.
    pub(crate) value_cache_bytes: Option<usize>,
    /// The preallocated size of a WAL segment.
    #[cfg_attr(madsim, expect(dead_code, reason = "the simulator chooses the size"))]
    pub(crate) segment_bytes: u64,
}

/// The settings that [`Config`] has no field for, on their way through a caller that passes the
/// result of `config::parse` to `run::run`. Dropping them would silently disable `--require-auth`.
/// Only the conversions below can read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InTransit(Repair, Option<RequiredAuth>, Option<usize>);

impl MemberConfig {
    pub(super) fn new(settings: &Settings, origin: Origin) -> Result<Self, ConfigError> {
        Ok(Self {
            base: Config::new(settings, origin, default_host)?,
            repair: Repair::new(settings),
            required_auth: RequiredAuth::new(settings),
            value_cache_bytes: match settings.unsigned("value-cache-bytes") {
                0 => None,
                bytes => Some(usize::try_from(bytes).unwrap_or(usize::MAX)),
            },
            segment_bytes: wal::Options::default().segment_bytes,
        })
    }

    pub(super) fn into_public(mut self) -> Config {
        self.base.announced.in_transit = Some(InTransit(
            self.repair,
            self.required_auth,
            self.value_cache_bytes,
        ));
        self.base
    }
}

impl From<Config> for MemberConfig {
    fn from(mut base: Config) -> Self {
        let carried = base.announced.in_transit.take();
        let InTransit(repair, required_auth, value_cache_bytes) =
            carried.expect("a caller can get a `Config` only from `parse`");
        Self {
            base,
            repair,
            required_auth,
            value_cache_bytes,
            segment_bytes: wal::Options::default().segment_bytes,
        }
    }
}

impl Deref for MemberConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.base
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::config;

    #[test]
    fn newer_settings_survive_the_public_type() {
        let config = MemberConfig::from(config("--auto-rejoin --require-auth --scrub-interval=0"));
        assert!(config.repair.auto_rejoin && config.required_auth.is_some());
        assert_eq!(config.repair.scrub_interval, None);
    }
}
