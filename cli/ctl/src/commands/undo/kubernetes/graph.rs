//! Follows the owner references of the planned objects. They decide which objects Kubernetes would
//! delete again, and the order of the writes.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use super::object::{Object, Owner};

/// Follows all stages of ordinary chains of owners. A volume is reclaimed if its claim is absent.
const VOLUME_STAGE: u32 = 8;
/// No controller can create a replacement for a missing object while its namespace is absent.
const NAMESPACE_STAGE: u32 = 9;
/// Ends the search if owners form a cycle.
const ROUNDS_MAX: usize = 16;

/// The planned objects, and the existing ones that may be their owners or namespaces.
pub(super) struct Graph<'o> {
    planned: &'o [Object],
    /// By root, namespace and name.
    named: HashMap<[&'o str; 3], Vec<&'o Object>>,
}

impl<'o> Graph<'o> {
    pub(super) fn new(planned: &'o [Object], existing: &'o [Object]) -> Self {
        let mut named: HashMap<_, Vec<_>> = HashMap::new();
        for object in planned.iter().chain(existing) {
            let name = [&*object.root, &object.namespace, &object.name];
            named.entry(name).or_default().push(object);
        }
        Self { planned, named }
    }

    /// Returns the object that an owner reference of `dependent` refers to.
    pub(super) fn owner(&self, dependent: &'o Object, owner: &'o Owner) -> Option<&'o Object> {
        let names = [&*dependent.namespace, ""].map(|it| [&*dependent.root, it, &owner.name]);
        let candidates = names.iter().filter_map(|name| self.named.get(name));
        candidates.flatten().copied().find(|it| it.is(owner))
    }

    pub(super) fn namespace(&self, object: &'o Object) -> Option<&'o Object> {
        let candidates = self.named.get(&[&*object.root, "", &object.namespace])?;
        let mut candidates = candidates.iter().copied();
        candidates.find(|it| it.resource == "namespaces")
    }

    /// Returns the planned objects that are terminating, are in a terminating namespace, or have
    /// lost all their owners. Under `complete_roots`, an object also needs its namespace.
    pub(super) fn doomed(&self, complete_roots: &HashSet<String>) -> HashSet<Bytes> {
        let mut doomed = HashSet::new();
        for _ in 0..ROUNDS_MAX {
            let before = doomed.len();
            for object in self.planned {
                let stays = |it: &Object| !it.is_terminating() && !doomed.contains(&it.key);
                let is_present = |owner| self.owner(object, owner).is_some_and(stays);
                let owners = object.owners();
                let is_orphan = !owners.is_empty() && !owners.iter().any(is_present);
                let has_namespace = match self.namespace(object) {
                    Some(namespace) => stays(namespace),
                    None => object.namespace.is_empty() || !complete_roots.contains(&object.root),
                };
                if is_orphan || !stays(object) || !has_namespace {
                    doomed.insert(object.key.clone());
                }
            }
            if doomed.len() == before {
                break;
            }
        }
        doomed
    }

    /// Returns the stage of each planned object. Owners precede their dependents, so the garbage
    /// collector finds no orphan if it starts after any part of the plan.
    pub(super) fn stages(&self) -> HashMap<Bytes, u32> {
        let first = |object: &Object| (object.key.clone(), earliest_stage(object));
        let mut stages: HashMap<_, _> = self.planned.iter().map(first).collect();
        for _ in 0..ROUNDS_MAX {
            let mut is_settled = true;
            for object in self.planned {
                let owners = object.owners().iter();
                let owners = owners.filter_map(|owner| self.owner(object, owner));
                let last = owners.filter_map(|it| stages.get(&it.key).copied()).max();
                if let Some(last) = last.filter(|last| *last >= stages[&object.key]) {
                    stages.insert(object.key.clone(), last + 1);
                    is_settled = false;
                }
            }
            if is_settled {
                break;
            }
        }
        stages
    }
}

/// An unreadable object gets the stage that its resource has in the usual chains of owners.
fn earliest_stage(object: &Object) -> u32 {
    match &*object.resource {
        "namespaces" => NAMESPACE_STAGE,
        "persistentvolumes" => VOLUME_STAGE,
        _ if object.metadata.is_some() => 0,
        custom if custom.contains('/') => 0,
        "cronjobs" | "daemonsets" | "deployments" | "statefulsets" => 1,
        "services" | "serviceaccounts" => 1,
        "jobs" | "replicasets" => 2,
        "pods" => 3,
        _ => 4,
    }
}
