//! Keeps Kubernetes from deleting the objects that a plan restores.
//!
//! No order of writes is safe while the controllers run. The garbage collector deletes an object
//! whose owner is absent, and remembers absent owners until it restarts. An owner's controller
//! replaces the dependents that have not returned yet. Most plans therefore need stopped
//! `controllers`. The `graph` of owners finds the objects that would be deleted even so, and
//! `cascade` those that would be replaced.

mod cascade;
mod controllers;
mod graph;
mod object;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;

use self::cascade::Owners;
use self::controllers::{Stopped, read};
use self::graph::Graph;
use self::object::Object;
use super::deletions::Deletions;
use super::error::UndoError;
use super::plan::{Action, Plan};
use super::scan::Scan;
use crate::range::key_request;

/// The controller manager neither creates dependents for these resources, nor deletes one of their
/// objects that has no owner.
const PASSIVE_RESOURCES: [&str; 16] = [
    "clusterrolebindings",
    "clusterroles",
    "configmaps",
    "events",
    "horizontalpodautoscalers",
    "ingress",
    "ingressclasses",
    "limitranges",
    "networkpolicies",
    "poddisruptionbudgets",
    "priorityclasses",
    "rolebindings",
    "roles",
    "secrets",
    "serviceaccounts",
    "storageclasses",
];
/// A running garbage collector deletes an orphan well within this time.
const REACTION_TIME: Duration = Duration::from_secs(2);

/// The risks for the Kubernetes objects of a plan.
#[derive(Default)]
pub(super) struct Survey {
    /// The prefixes of the API servers whose controllers must be stopped, each with an object that
    /// is the reason.
    roots: BTreeMap<String, Bytes>,
    /// The objects that a running controller might delete.
    endangered: Vec<Bytes>,
    /// The objects that Kubernetes would delete, even after a restart of its controllers.
    doomed: HashSet<Bytes>,
    stages: HashMap<Bytes, u32>,
    /// The reason why the plan must be neither saved nor applied.
    pub(super) refusal: Option<UndoError>,
}

impl Survey {
    /// `selection` is `None` for a saved plan, whose selection was checked when it was made.
    pub(super) async fn take(
        client: &Client,
        plan: &mut Plan,
        selection: Option<&KeyFilter>,
    ) -> Result<Self, UndoError> {
        let (mut planned, updated) = planned_objects(client, plan).await?;
        let mut survey = Self::default();
        if let Some(filter) = selection
            && let Some(key) = filter.namespace_key().filter(|key| filter.contains(key))
            && !planned.iter().any(|it| it.key == key)
            && let Some(namespace) = read_object(client, key.into()).await?
            && namespace.is_terminating()
        {
            survey.refusal = Some(UndoError::NamespaceTerminating(namespace.name));
            return Ok(survey);
        }
        if planned.is_empty() {
            return Ok(survey);
        }
        let has_several = planned.len() > 1;
        let existing = related_objects(client, &planned).await?;
        let graph = Graph::new(&planned, &existing);
        survey.doomed = graph.doomed(&complete_roots(client, &planned).await?);
        survey.stages = graph.stages();
        planned.retain(|it| !survey.doomed.contains(&it.key) && !updated.contains(&it.key));
        let created = planned;
        for object in &created {
            let is_readable = object.metadata.is_some();
            let is_passive = PASSIVE_RESOURCES.contains(&&*object.resource);
            // An unreadable object may have an owner, but stopping the controllers would save it
            // only if that owner returned too.
            let may_have_owner = !object.owners().is_empty() || !is_readable && has_several;
            let needs_stop = may_have_owner || !is_passive;
            if needs_stop {
                let root = survey.roots.entry(object.root.clone());
                root.or_insert_with(|| object.key.clone());
            }
            if needs_stop || !is_readable {
                survey.endangered.push(object.key.clone());
            }
        }
        survey.refusal = survey.find_split(client, plan, selection, &created).await?;
        Ok(survey)
    }

    /// Returns the reason to refuse a plan that restores only a part of a cascade of deletions.
    async fn find_split(
        &self,
        client: &Client,
        plan: &mut Plan,
        selection: Option<&KeyFilter>,
        created: &[Object],
    ) -> Result<Option<UndoError>, UndoError> {
        if plan.assumed_end.is_some() && self.needs_stopped_controllers() {
            return Ok(Some(UndoError::PartialCascade));
        }
        let owners = Owners::new(created);
        if let Some(filter) = selection {
            for root in self.roots.keys() {
                let found = owners.find_unselected(client, filter, &plan.subject, root);
                if let Some(refusal) = found.await? {
                    return Ok(Some(refusal));
                }
            }
        }
        owners.find_skipped(client, plan).await
    }

    /// Orders the plan's objects, and skips those that Kubernetes would delete again.
    pub(super) fn adjust(self, plan: &mut Plan) -> Result<Self, UndoError> {
        if !self.stages.is_empty() {
            plan.revise(|key| {
                key.stage = self.stages.get(&key.key).copied().unwrap_or(0);
                if self.doomed.contains(&key.key) {
                    key.set_action(Action::SkipDoomed);
                }
            })?;
            plan.missed_count += self.doomed.len() as u64;
        }
        Ok(self)
    }

    pub(super) fn needs_stopped_controllers(&self) -> bool {
        !self.roots.is_empty()
    }

    /// Fails unless the controllers that matter are stopped. `revision` precedes the mistake.
    pub(super) async fn check_controllers(
        &self,
        client: &Client,
        revision: i64,
        is_declared: bool,
    ) -> Result<Vec<Stopped>, UndoError> {
        let mut stopped = Vec::new();
        for (root, example) in &self.roots {
            stopped.push(Stopped::establish(client, root, revision, is_declared, example).await?);
        }
        Ok(stopped)
    }

    /// Fails if an object has been deleted again after revision `since`.
    pub(super) async fn check_survival(
        &self,
        client: &Client,
        filter: &KeyFilter,
        since: i64,
    ) -> Result<(), UndoError> {
        if self.endangered.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(REACTION_TIME).await;
        let deletions = Deletions::watch_uncompacted(client, filter, since).await?;
        let mut deleted = self.endangered.iter().filter(|key| deletions.contains(key));
        match deleted.next() {
            Some(first) => Err(UndoError::DeletedAgain(first.clone(), 1 + deleted.count())),
            None => Ok(()),
        }
    }
}

/// Returns the objects to put, and the keys of those that only get an earlier version.
async fn planned_objects(
    client: &Client,
    plan: &mut Plan,
) -> Result<(Vec<Object>, HashSet<Bytes>), UndoError> {
    let (mut objects, mut updated) = (Vec::new(), HashSet::new());
    for (_, keys) in plan.writes() {
        for key in keys.read()? {
            let key = key?;
            let Some(object) = Object::parse(&key.key, &key.value) else {
                continue;
            };
            if key.seen.is_some() && is_update(client, &object).await? {
                updated.insert(key.key);
            }
            objects.push(object);
        }
    }
    let is_proof = |it: &&Object| it.has_own_encoding || it.resource == "namespaces";
    let proofs = objects.iter().filter(is_proof);
    let mut roots: BTreeSet<_> = proofs.map(|it| it.root.clone()).collect();
    for root in BTreeSet::from_iter(objects.iter().map(|it| &it.root)) {
        if root.starts_with("/registry/") || has_namespaces(client, root).await? {
            roots.insert(root.clone());
        }
    }
    objects.retain(|it| roots.contains(&it.root));
    Ok((objects, updated))
}

/// Returns the prefixes under which a namespace that was not found does not exist.
async fn complete_roots(client: &Client, planned: &[Object]) -> Result<HashSet<String>, UndoError> {
    let mut roots = HashSet::new();
    for root in BTreeSet::from_iter(planned.iter().map(|it| &it.root)) {
        if has_namespaces(client, root).await? {
            roots.insert(root.clone());
        }
    }
    Ok(roots)
}

/// Returns `false` if another store holds the namespaces, or if the user may not read them.
async fn has_namespaces(client: &Client, root: &str) -> Result<bool, UndoError> {
    let key = format!("{root}namespaces/kube-system");
    Ok(read(client, &key).await?.is_some())
}

/// Returns whether the same object still exists, so that writing it resembles `kubectl replace`.
async fn is_update(client: &Client, object: &Object) -> Result<bool, UndoError> {
    let current = read_object(client, object.key.clone()).await?;
    Ok(
        match (current.and_then(|it| it.metadata), &object.metadata) {
            (Some(current), Some(past)) => current.uid == past.uid && !current.is_terminating,
            _ => false,
        },
    )
}

/// Reads the namespaces and the possible owners that the plan lacks.
async fn related_objects(client: &Client, planned: &[Object]) -> Result<Vec<Object>, UndoError> {
    let graph = Graph::new(planned, &[]);
    let mut namespaces = BTreeSet::new();
    let mut owner_names: BTreeMap<&str, HashSet<&[u8]>> = BTreeMap::new();
    for object in planned {
        if !object.namespace.is_empty() && graph.namespace(object).is_none() {
            namespaces.insert(format!("{}namespaces/{}", object.root, object.namespace));
        }
        for owner in object.owners() {
            if graph.owner(object, owner).is_none() {
                let names = owner_names.entry(&object.root).or_default();
                names.insert(owner.name.as_bytes());
            }
        }
    }
    let mut related = Vec::new();
    for key in namespaces {
        let namespace = read(client, &key).await?;
        related.extend(namespace.and_then(|kv| Object::parse(&kv.key, &kv.value)));
    }
    // A reference has the owner's kind, from which its key does not follow.
    let replaced: HashSet<_> = planned.iter().map(|it| &it.key).collect();
    for (root, names) in owner_names {
        let filter = KeyFilter {
            key: root.into(),
            is_prefix: true,
            ..KeyFilter::default()
        };
        let mut scan = Scan::new(client, &filter, 0);
        while let Some(key) = scan.next_key().await? {
            let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            if names.contains(name) && !replaced.contains(&key) {
                related.extend(read_object(client, key).await?);
            }
        }
    }
    Ok(related)
}

async fn read_object(client: &Client, key: Bytes) -> Result<Option<Object>, UndoError> {
    let kv = client.range(key_request(key)).await?.kvs.pop();
    Ok(kv.and_then(|kv| Object::parse(&kv.key, &kv.value)))
}
