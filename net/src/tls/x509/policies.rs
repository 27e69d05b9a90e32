//! Certificate policy validation (RFC 5280, section 6.1).
//!
//! etcd accepts any policy. A certificate chain therefore fails only if a CA requires an explicit
//! policy, and no policy is valid for the whole chain.
//!
//! The RFC tracks the valid policies in a tree, but this check needs only the tree's deepest level.
//! This module therefore keeps that level as a set and builds no tree.

use std::collections::BTreeSet;

use tokio_rustls::rustls::CertificateError;
use x509_parser::extensions::ParsedExtension;

use super::{Certificate, invalid};

const ANY_POLICY: &str = "2.5.29.32.0";

/// The policy extensions of one certificate. Policies are dotted OIDs.
#[derive(Default)]
pub(super) struct Policies {
    asserted: BTreeSet<String>,
    /// The certificate's policy mappings. Each mapping pairs a policy of the issuer with the
    /// equivalent policy that is used further down the chain, toward the leaf certificate.
    mappings: Vec<(String, String)>,
    /// The `requireExplicitPolicy` constraint: the number of additional certificates that the chain
    /// may contain before an explicit policy is required. The next two fields hold the
    /// corresponding counts for `inhibitPolicyMapping` and `inhibitAnyPolicy`.
    require_explicit_after: Option<u32>,
    inhibit_mapping_after: Option<u32>,
    inhibit_any_after: Option<u32>,
}

impl Policies {
    /// Stores the contents of an X.509 policy extension in `self`. Returns `None` if the extension
    /// is malformed or is not about certificate policies.
    pub(super) fn read(&mut self, extension: &ParsedExtension<'_>) -> Option<()> {
        match extension {
            ParsedExtension::CertificatePolicies(policies) => {
                let oids = policies.iter().map(|it| it.policy_id.to_id_string());
                self.asserted = oids.collect();
                return (self.asserted.len() == policies.len()).then_some(());
            }
            ParsedExtension::PolicyMappings(list) => {
                let pairs = list.mappings.iter().map(|it| {
                    let (from, to) = (&it.issuer_domain_policy, &it.subject_domain_policy);
                    (from.to_id_string(), to.to_id_string())
                });
                self.mappings = pairs.collect();
            }
            ParsedExtension::PolicyConstraints(constraints) => {
                self.require_explicit_after = constraints.require_explicit_policy;
                self.inhibit_mapping_after = constraints.inhibit_policy_mapping;
            }
            ParsedExtension::InhibitAnyPolicy(it) => self.inhibit_any_after = Some(it.skip_certs),
            _ => return None,
        }
        Some(())
    }

    /// Returns the certificate policies that remain valid for the chain after this certificate is
    /// added. `valid` holds the policies that were valid up to the certificate's issuer.
    fn narrow<'a>(&'a self, valid: &BTreeSet<&'a str>, allows_any: bool) -> BTreeSet<&'a str> {
        let asserted = self.asserted.iter().map(String::as_str);
        let mut narrowed: BTreeSet<_> = asserted
            .filter(|it| *it != ANY_POLICY && (valid.contains(it) || valid.contains(ANY_POLICY)))
            .collect();
        if allows_any && self.asserted.contains(ANY_POLICY) {
            narrowed.extend(valid);
        }
        narrowed
    }

    /// Applies this certificate's policy mappings to `valid`, a set of certificate policies. Each
    /// policy that has a mapping is replaced with the policies that it maps to. If `allows_mapping`
    /// is false, such a policy is removed instead.
    fn map<'a>(&'a self, valid: &BTreeSet<&'a str>, allows_mapping: bool) -> BTreeSet<&'a str> {
        let mut mapped = valid.clone();
        for (from, _) in &self.mappings {
            mapped.remove(from.as_str());
        }
        for (from, to) in self.mappings.iter().filter(|_| allows_mapping) {
            if valid.contains(from.as_str()) || valid.contains(ANY_POLICY) {
                mapped.insert(to);
            }
        }
        mapped
    }
}

/// Checks the policies of the certificate chain `path`, which leads from the leaf to the root. The
/// root's own policies are ignored.
pub(super) fn check(path: &[&Certificate<'_>]) -> Result<(), CertificateError> {
    let [leaf, intermediates @ .., _root] = path else {
        return Ok(());
    };
    let mut valid = BTreeSet::from([ANY_POLICY]);
    let [mut explicit_after, mut mappings_left, mut any_left] = [u32::MAX; 3];
    for ca in intermediates.iter().rev() {
        let policies = &ca.policies;
        let mut mappings = policies.mappings.iter();
        if mappings.any(|(from, to)| from == ANY_POLICY || to == ANY_POLICY) {
            return Err(invalid(format!("invalid policies: {ca} maps anyPolicy")));
        }
        let is_self_issued = ca.subject() == ca.issuer();
        valid = policies.narrow(&valid, any_left > 0 || is_self_issued);
        valid = policies.map(&valid, mappings_left > 0);
        let count_down = |left: u32, limit: Option<u32>| {
            let left = left.saturating_sub(u32::from(!is_self_issued));
            left.min(limit.unwrap_or(u32::MAX))
        };
        explicit_after = count_down(explicit_after, policies.require_explicit_after);
        mappings_left = count_down(mappings_left, policies.inhibit_mapping_after);
        any_left = count_down(any_left, policies.inhibit_any_after);
    }
    let is_required = explicit_after <= 1 || leaf.policies.require_explicit_after == Some(0);
    if is_required && leaf.policies.narrow(&valid, any_left > 0).is_empty() {
        return Err(invalid(format!(
            "invalid policies: the chain requires an explicit policy, and {leaf} has no valid one"
        )));
    }
    Ok(())
}
