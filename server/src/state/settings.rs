//! The settings that must be equal on all members. A difference makes the cluster's behavior depend
//! on which member leads, or on which one a client uses.

use std::time::Duration;

use quorate_net::member_report::Setting;
use sha2::{Digest as _, Sha256};

use crate::auth::KeyId;
use crate::config::retention::Retention;
use crate::config::secrets::PRIVATE_FLAGS;
use crate::config::{Config, duration_text};

/// Others get nothing that depends on this value, because even a hash helps to guess the secret.
const JWT_SECRET: &str = "auth-token (hash of the JWT secret)";

/// Flag names and their effective values, normalized so that equal settings have equal text.
#[derive(Debug, Default)]
pub(crate) struct SharedSettings(Vec<(&'static str, String)>);

impl SharedSettings {
    pub(crate) fn new(config: &Config) -> Self {
        let text = |value: &dyn ToString| value.to_string();
        let quota = |(prefix, bytes): &(String, u64)| format!("{prefix}={bytes}");
        let mut quotas: Vec<_> = config.prefix_quotas.iter().map(quota).collect();
        quotas.sort_unstable();
        let retention = match config.retention {
            Retention::All => "0".to_owned(),
            Retention::Time(time) => duration_text(time),
            Retention::Revisions(count) => format!("{count} revisions"),
        };
        // The paths of the JWT keys may differ.
        let token = config.auth_token.split(',');
        let mut token: Vec<_> = token.filter(|it| !it.contains("-key=")).collect();
        token.sort_by_key(|it| (it.contains('='), *it));
        let (clients, peers) = (&config.client_security.info, &config.peer_security.info);
        let mut settings = vec![
            ("quota-backend-bytes", text(&config.quota_bytes)),
            ("prefix-quota-bytes", quotas.join(",")),
            ("auto-compaction-retention", retention),
            ("max-request-bytes", text(&config.max_request_bytes)),
            ("max-txn-ops", text(&config.max_txn_ops)),
            ("max-learners", text(&config.max_learners)),
            ("pre-vote", text(&config.pre_vote)),
            ("strict-reconfig-check", text(&config.strict_reconfig_check)),
            ("unsafe-no-fsync", text(&config.unsafe_no_fsync)),
            ("auth-token", token.join(",")),
            ("require-auth", text(&config.required_auth.is_some())),
            ("client-cert-auth", text(&clients.client_cert_auth)),
            ("peer-client-cert-auth", text(&peers.client_cert_auth)),
        ];
        let policies = &config.policies;
        let mut durations = vec![
            ("heartbeat-interval", config.heartbeat_interval),
            ("election-timeout", config.election_timeout()),
            ("auth-token-ttl", config.auth_token_ttl),
            ("corrupt-check-time", config.corrupt_check_interval),
            ("promote-learners-after", policies.promote_learners_after),
            ("replace-members-after", policies.replace_members_after),
            ("leave-slow-disk-after", policies.leave_slow_disk_after),
        ];
        if let Some(backups) = &config.backups {
            // A leader that lacks a key of its predecessor cannot continue the backup.
            let keys = backups.place.key_ids().into_iter();
            let keys: Vec<_> = keys.map(|id| format!("key {id}")).collect();
            settings.extend([
                ("backup-dir", text(&backups.address.trim_end_matches('/'))),
                ("backup-key-file", keys.join(" + ")),
            ]);
            durations.extend([
                ("backup-image-interval", backups.snapshot_interval),
                ("backup-retention", backups.kept.unwrap_or(Duration::ZERO)),
            ]);
        }
        settings.extend(durations.into_iter().map(|it| (it.0, duration_text(it.1))));
        Self(settings)
    }

    /// Adds the JWT key. A member with another key rejects the tokens of its peers.
    pub(crate) fn with_jwt_key(mut self, key: Option<KeyId>) -> Self {
        let (name, id) = match key {
            Some(KeyId::Public(id)) => ("auth-token (hash of the JWT key)", id),
            Some(KeyId::Secret(id)) => (JWT_SECRET, id),
            None => return self,
        };
        self.0.push((name, format!("{:04x}", short_hash(id))));
        self
    }

    /// Returns a hash of the settings, for the metrics.
    pub(crate) fn hash(&self) -> u16 {
        let line = |(flag, value): &(_, String)| format!("{flag}={value}\n");
        short_hash(self.visible(false).map(line).collect::<String>())
    }

    pub(crate) fn report(&self, is_admin: bool) -> Vec<Setting> {
        let setting = |(flag, value): &(&str, String)| Setting {
            flag: (*flag).to_owned(),
            value: match is_admin || value.is_empty() || !PRIVATE_FLAGS.contains(flag) {
                true => value.clone(),
                false => format!("(hidden, hash {:04x})", short_hash(value)),
            },
        };
        self.visible(is_admin).map(setting).collect()
    }

    fn visible(&self, is_admin: bool) -> impl Iterator<Item = &(&'static str, String)> {
        self.0
            .iter()
            .filter(move |it| is_admin || it.0 != JWT_SECRET)
    }
}

/// Sixteen bits reveal a difference, but are too few to recover a value from.
fn short_hash(value: impl AsRef<[u8]>) -> u16 {
    let digest = Sha256::digest(value);
    u16::from_be_bytes([digest[0], digest[1]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_administrator_can_tell_two_jwt_secrets_apart() {
        let differences = |kind: fn(Vec<u8>) -> KeyId| {
            let [a, b] =
                [1, 2].map(|it| SharedSettings::default().with_jwt_key(Some(kind(vec![it]))));
            let differ_for = |is_admin| a.report(is_admin) != b.report(is_admin);
            [a.hash() != b.hash(), differ_for(false), differ_for(true)]
        };
        assert_eq!(differences(KeyId::Public), [true; 3]);
        assert_eq!(differences(KeyId::Secret), [false, false, true]);
    }
}
