//! etcd's feature gates: `--feature-gates A=true,B=false`.
//!
//! This module defines the gates and tracks which are enabled. Each gate's behavior is implemented
//! in the code that checks it.

use std::collections::BTreeMap;
use std::fmt;

use quorate_etcd_cli::go::number::parse_bool;

use super::flags::Support;

/// The maturity of a feature gate. The special gate names `AllAlpha` and `AllBeta` enable or
/// disable all gates of the corresponding stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Disabled by default.
    Alpha,
    /// Enabled by default.
    Beta,
}

impl Stage {
    /// Returns the value of the `stage` label of `etcd_server_feature_enabled`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

/// A feature gate of etcd 3.7 or 3.8.
#[derive(Debug)]
pub struct Gate {
    /// The name used in `--feature-gates`.
    pub name: &'static str,
    /// The gate's maturity.
    pub stage: Stage,
    /// Whether the gate is enabled by default.
    pub default: bool,
    /// Quorate's level of support for the gate.
    pub support: Support,
}

const fn gate(name: &'static str, stage: Stage, default: bool, support: Support) -> Gate {
    Gate {
        name,
        stage,
        default,
        support,
    }
}

/// All feature gates, sorted by name.
pub const GATES: [Gate; 12] = [
    gate("AllAlpha", Stage::Alpha, false, Support::Works),
    gate("AllBeta", Stage::Beta, false, Support::Works),
    gate("CompactHashCheck", Stage::Alpha, false, Support::Works),
    gate(
        "FastLeaseKeepAlive",
        Stage::Beta,
        true,
        Support::NoEffect(
            "a keep-alive skips the apply backlog unless that may grant or revoke its lease",
        ),
    ),
    gate("InitialCorruptCheck", Stage::Alpha, false, Support::Works),
    gate("LeaseCheckpoint", Stage::Alpha, false, Support::Works),
    gate(
        "LeaseCheckpointPersist",
        Stage::Alpha,
        false,
        Support::NoEffect("lease checkpoints are always persisted"),
    ),
    // Added in etcd 3.8.
    gate(
        "NonBlockingDefrag",
        Stage::Beta,
        true,
        Support::NoEffect("defragmentation never blocks requests"),
    ),
    gate(
        "PriorityRequest",
        Stage::Alpha,
        false,
        Support::NoEffect("the revocation of an expired lease never waits for admission"),
    ),
    gate("SetMemberLocalAddr", Stage::Alpha, false, Support::Works),
    gate(
        "StopGRPCServiceOnDefrag",
        Stage::Alpha,
        false,
        Support::NoEffect("defragmentation never blocks requests"),
    ),
    gate(
        "TxnModeWriteWithSharedBuffer",
        Stage::Beta,
        true,
        Support::NoEffect("the store has no shared buffer"),
    ),
];

/// The feature gates that were set, either explicitly or through `AllAlpha` or `AllBeta`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates {
    set: BTreeMap<&'static str, bool>,
}

impl FeatureGates {
    /// Merges one `--feature-gates` value into the set. Later values override earlier ones.
    ///
    /// # Errors
    /// Returns etcd's error message for the first invalid pair.
    pub(super) fn merge(&mut self, text: &str) -> Result<(), String> {
        let mut pairs = BTreeMap::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, value) = match pair.split_once('=') {
                Some((name, value)) => (name.trim(), value.trim()),
                None => return Err(format!("missing bool value for {}", pair.trim())),
            };
            let on = parse_bool(value)
                .map_err(|error| format!("invalid value of {name}={value}, err: {error}"))?;
            let gate = GATES.iter().find(|gate| gate.name == name);
            let gate = gate.ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            pairs.insert(gate.name, on);
        }
        self.set.extend(pairs.iter());
        for (group, stage) in [("AllAlpha", Stage::Alpha), ("AllBeta", Stage::Beta)] {
            let Some(on) = pairs.get(group) else { continue };
            // Apply the value of `AllAlpha` to every alpha gate that is not set yet, and likewise
            // for `AllBeta`. A gate that is already set keeps its value. This includes `AllAlpha`
            // and `AllBeta`, which are themselves listed in `GATES`.
            for gate in GATES.iter().filter(|gate| gate.stage == stage) {
                self.set.entry(gate.name).or_insert(*on);
            }
        }
        Ok(())
    }

    /// Whether the feature gate `name` is enabled.
    pub fn enabled(&self, name: &str) -> bool {
        let gate = GATES
            .iter()
            .find(|gate| gate.name == name)
            .expect("the gate is listed in `GATES`");
        self.set.get(gate.name).copied().unwrap_or(gate.default)
    }

    /// Returns the gates whose setting differs from their default.
    pub fn changed(&self) -> impl Iterator<Item = &'static Gate> {
        GATES
            .iter()
            .filter(|gate| self.enabled(gate.name) != gate.default)
    }
}

/// Formats the gates that were set, in `--feature-gates` syntax.
impl fmt::Display for FeatureGates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (name, on)) in self.set.iter().enumerate() {
            let comma = if number == 0 { "" } else { "," };
            write!(f, "{comma}{name}={on}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_alpha_and_all_beta_set_only_unset_gates() {
        let mut gates = FeatureGates::default();
        gates.merge("AllAlpha=true,PriorityRequest=false").unwrap();
        assert!(gates.enabled("LeaseCheckpoint") && !gates.enabled("PriorityRequest"));
        gates.merge("AllBeta=f").unwrap();
        assert!(!gates.enabled("FastLeaseKeepAlive"));
        gates.merge("FastLeaseKeepAlive=1").unwrap();
        assert!(gates.enabled("FastLeaseKeepAlive"), "a later value wins");
    }

    #[test]
    fn invalid_gates_produce_etcds_error_messages() {
        for (text, want) in [
            ("x=true", "unrecognized feature gate: x"),
            ("AllAlpha", "missing bool value for AllAlpha"),
            (
                "AllAlpha=s",
                "invalid value of AllAlpha=s, err: strconv.ParseBool: parsing \"s\": invalid syntax",
            ),
        ] {
            assert_eq!(FeatureGates::default().merge(text).unwrap_err(), want);
        }
    }
}
