//! Finds the dependents that would not return with their owner. The owner's controller would
//! replace them, and the replacement of a volume claim is empty.

use bytes::Bytes;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::errors;

use super::graph::Graph;
use super::object::Object;
use super::read_object;
use crate::commands::undo::error::{UndoError, has_message};
use crate::commands::undo::plan::{Action, Plan, Source, Subject};
use crate::commands::undo::scan::Scan;
use crate::range::key_request;

const CLAIMS: &str = "persistentvolumeclaims";

/// The objects that a plan brings back, as the possible owners of other objects.
pub(super) struct Owners<'o> {
    graph: Graph<'o>,
    stateful_sets: Vec<&'o Object>,
}

impl<'o> Owners<'o> {
    pub(super) fn new(created: &'o [Object]) -> Self {
        let stateful_sets = created.iter().filter(|it| it.resource == "statefulsets");
        Self {
            graph: Graph::new(created, &[]),
            stateful_sets: stateful_sets.collect(),
        }
    }

    /// Returns the reason to refuse a plan that skips a deleted or terminating dependent.
    pub(super) async fn find_skipped(
        &self,
        client: &Client,
        plan: &mut Plan,
    ) -> Result<Option<UndoError>, UndoError> {
        for action in [
            Action::SkipDeletedLater,
            Action::SkipModified,
            Action::SkipChanged,
        ] {
            let Some(keys) = plan.keys.get_mut(&action) else {
                continue;
            };
            for key in keys.read()? {
                let key = key?;
                let Some(past) = Object::parse(&key.key, &key.value) else {
                    continue;
                };
                if !self.has_dependent(&past) {
                    continue;
                }
                if action == Action::SkipDeletedLater {
                    return Ok(Some(UndoError::PartialCascade));
                }
                let current = read_object(client, key.key.clone()).await?;
                if current.is_none_or(|it| may_be_terminating(&it)) {
                    return Ok(Some(UndoError::LostDependent(key.key, action)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the reason to refuse a plan whose selection leaves out a lost claim under `root`.
    pub(super) async fn find_unselected(
        &self,
        client: &Client,
        filter: &KeyFilter,
        subject: &Subject,
        root: &str,
    ) -> Result<Option<UndoError>, UndoError> {
        if subject.source() == Source::Cluster {
            match self.scan_claims(client, filter, subject, root).await {
                Err(UndoError::Cluster(error))
                    if has_message(&error, errors::PERMISSION_DENIED) => {}
                found => return found,
            }
        }
        // The earlier claims are unknown, so the selection must admit a claim with a typical name.
        let mut sets = self.stateful_sets.iter().filter(|it| it.root == root);
        let uncovered = sets.find(|set| {
            let claim = format!("{root}{CLAIMS}/{}/data-{}-0", set.namespace, set.name);
            !filter.contains(claim.as_bytes())
        });
        Ok(uncovered.map(|set| unselected(set, set.key.clone())))
    }

    async fn scan_claims(
        &self,
        client: &Client,
        filter: &KeyFilter,
        subject: &Subject,
        root: &str,
    ) -> Result<Option<UndoError>, UndoError> {
        let claims = KeyFilter {
            key: format!("{root}{CLAIMS}/").into(),
            is_prefix: true,
            ..KeyFilter::default()
        };
        let mut scan = Scan::new(client, &claims, subject.revision);
        while let Some(past) = scan.next().await? {
            let claim = Object::parse(&past.key, &past.value);
            let claim = claim.filter(|it| !filter.contains(&it.key) && self.has_dependent(it));
            let Some(claim) = claim else { continue };
            let current = client.range(key_request(past.key.clone())).await?.kvs.pop();
            if current.as_ref().is_some_and(|it| it.value == past.value) {
                continue;
            }
            let current = current.and_then(|it| Object::parse(&it.key, &it.value));
            if current.is_none_or(|it| may_be_terminating(&it)) {
                return Ok(Some(unselected(&claim, past.key)));
            }
        }
        Ok(None)
    }

    fn has_dependent(&self, object: &Object) -> bool {
        if object.metadata.is_none() {
            return self.stateful_sets.iter().any(|it| is_claim_of(object, it));
        }
        let mut owners = object.owners().iter();
        owners.any(|owner| self.graph.owner(object, owner).is_some())
    }
}

fn may_be_terminating(object: &Object) -> bool {
    object.metadata.is_none() || object.is_terminating()
}

/// Judges an unreadable object by its name. A StatefulSet names its claims `TEMPLATE-SET-ORDINAL`.
fn is_claim_of(object: &Object, set: &Object) -> bool {
    let stem = object.name.trim_end_matches(|it: char| it.is_ascii_digit());
    object.resource == CLAIMS
        && (&object.root, &object.namespace) == (&set.root, &set.namespace)
        && stem.ends_with(&format!("-{}-", set.name))
}

fn unselected(object: &Object, example: Bytes) -> UndoError {
    UndoError::UnselectedClaims {
        example,
        root: object.root.clone(),
        namespace: object.namespace.clone(),
    }
}
