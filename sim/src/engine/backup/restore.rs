//! Runs the production restore on the simulated store, as `quorateutl` does, and checks that every
//! restore that succeeds equals the model.

use std::pin::pin;
use std::rc::Rc;

use quorate_backup::{
    Inventory, NoRecipe, Plan, Restore, RestoreError, RestorePoint, RestoredState,
    SnapshotVerifier, Summary,
};

use super::driver::poll_once;
use super::site::Site;
use super::state::Backups;
use super::store::{Connection, Store};
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::restored::expect_equal;
use crate::engine::check::symptoms::Symptom;

const SHA256_BYTES: usize = 32;

/// A restored state, and a cluster that has had that state.
pub(super) struct Verified {
    pub(super) state: RestoredState,
    pub(super) site: usize,
}

impl Verified {
    pub(super) fn revision(&self) -> i64 {
        self.state.replay.revision().0
    }

    /// Checks that this is the current state of `site`.
    pub(super) fn expect_latest(&self, site: &Site) -> Result<(), String> {
        let revision = site.revision();
        expect_equal("restored revision", &self.revision(), &revision)?;
        (site.history).compare_keys(&self.state.replay.view(), revision, revision)
    }
}

pub(super) type RestoreResult = Result<Verified, RestoreError>;

/// The backups in the store at one instant.
pub(super) struct Listing(Option<Inventory>);

impl Listing {
    pub(super) fn of(backups: &Backups) -> Self {
        let connection = Connection {
            store: Rc::clone(&backups.store),
            sender: None,
        };
        let loaded = poll_once(pin!(Inventory::load_all(&connection))).and_then(Result::ok);
        Self(
            loaded
                .expect("the checker's requests succeed at once")
                .pop(),
        )
    }

    pub(super) fn timelines(&self) -> &[Summary] {
        self.0.as_ref().map_or(&[], Inventory::timelines)
    }

    /// Restores `point`. The outer result fails if the restore returns a wrong state, or rejects an
    /// intact object as damaged.
    pub(super) fn restore(
        &self,
        backups: &mut Backups,
        point: RestorePoint,
        timeline: Option<&str>,
    ) -> Checked<RestoreResult> {
        let inventory = self.0.as_ref().ok_or(NoRecipe::Empty.into());
        let plan = match inventory.and_then(|it| it.plan(point, timeline)) {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        backups.journal.count("restores");
        backups.journal.pass("backup.restore");
        let store = backups.store.borrow();
        let is_damaged = |path: &str| store.objects.get(path).is_some_and(|it| it.is_damaged);
        let request = format!("the restore of {point:?} from timeline {}", plan.timeline);
        let head = format!("/heads/{}.", plan.timeline);
        let may_be_shared =
            backups.sites.len() > 1 && store.tampered.iter().any(|it| it.contains(&head));
        let state = match replay(&store, plan.clone()) {
            Ok(state) => state,
            Err(RestoreError::Damaged(error)) if !is_damaged(&error.path) => {
                let evidence =
                    format!("{request} failed, although no fault hit the object: {error}");
                return violation(Symptom::FailedRestore, evidence);
            }
            Err(error @ RestoreError::Diverged { .. }) if !may_be_shared => {
                let evidence = format!("{request} failed, although fencing was intact: {error}");
                return violation(Symptom::FailedRestore, evidence);
            }
            Err(error) => return Ok(Err(error)),
        };
        if is_damaged(&state.snapshot.path) {
            let evidence = format!("{request} accepted the damaged {}", state.snapshot.path);
            return violation("backup.restore", evidence);
        }
        let (index, revision) = (state.replay.index().0, state.replay.revision().0);
        if matches!(point, RestorePoint::Revision(wanted) if wanted != revision) {
            let evidence = format!("{request} returned revision {revision}");
            return violation("backup.restore", evidence);
        }
        let mut differences = Vec::new();
        for (site, it) in backups.sites.iter().enumerate() {
            match it.history.compare(&state.replay) {
                Ok(()) => return Ok(Ok(Verified { state, site })),
                Err(difference) => differences.push(format!("in c{}, {difference}", site + 1)),
            }
        }
        let differences = differences.join("; ");
        let evidence = format!("{request} matches no cluster at index {index}: {differences}");
        violation("backup.restore", evidence)
    }
}

fn replay(store: &Store, plan: Plan) -> Result<RestoredState, RestoreError> {
    let read = |path: &str| store.objects[path].content.clone();
    let snapshot = read(&plan.recipe.snapshot.path);
    let mut verifier = SnapshotVerifier::new(&plan.recipe.snapshot);
    snapshot.chunks(5_000).for_each(|it| verifier.update(it));
    verifier.finish()?;
    let snapshot = snapshot.slice(..snapshot.len().saturating_sub(SHA256_BYTES));
    let first = plan.recipe.segments.first().map(|it| read(&it.path));
    let mut restore = Restore::begin(plan, snapshot.into(), first)?;
    while let Some(segment) = restore.next_segment() {
        restore.apply(read(&segment.path))?;
    }
    restore.finish()
}
