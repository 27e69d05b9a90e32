//! Replaces a member as an operator would, either after a disk loss or as a planned change.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorate_sim::engine::check::Violation;
use quorate_sim::runtime::record::notes::Note;

use super::journal::{Journal, JournalEvent};
use crate::cluster::Cluster;
use crate::operator::{add_learner, initial_cluster, member_id, promote, remove};

/// The interval between checks that the new member's process is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Replaces the member on machine `index`. Removes the old member from the cluster, and adds a
/// learner. Then starts the learner on the same machine with an empty disk, and promotes it.
pub(super) async fn replace_member(
    cluster: Rc<RefCell<Cluster>>,
    journal: Rc<Journal>,
    index: usize,
    is_disk_lost: bool,
) -> Result<(), Violation> {
    let result = try_replace_member(&cluster, &journal, index, is_disk_lost).await;
    result.map_err(|error| {
        let name = cluster.borrow()[index].name.clone();
        Violation::new("converge.live", format!("cannot replace {name}: {error}"))
    })
}

async fn try_replace_member(
    cluster: &RefCell<Cluster>,
    journal: &Journal,
    index: usize,
    is_disk_lost: bool,
) -> Result<(), String> {
    let (name, others) = {
        let mut cluster = cluster.borrow_mut();
        if is_disk_lost {
            cluster.kill_member(index);
            journal.record(
                Some(&cluster[index].name),
                JournalEvent::Lifecycle(Note::LosesPower),
            );
        }
        let others = (0..cluster.len()).filter(|other| *other != index);
        let others: Vec<_> = others
            .map(|other| cluster[other].client_url.clone())
            .collect();
        (cluster[index].name.clone(), others)
    };
    remove(&others, member_id(&others, &name).await?).await?;
    let (new_name, peer_url) = {
        let mut cluster = cluster.borrow_mut();
        // Give the old member's machine to the new member. This kills the old member, even if it
        // has not yet learned that it was removed.
        cluster.replace(index);
        (cluster[index].name.clone(), cluster[index].peer_url.clone())
    };
    let (id, listed) = add_learner(&others, &peer_url).await?;
    let initial = initial_cluster(&listed, id, &new_name);
    cluster.borrow_mut().join(index, initial)?;
    journal.record(Some(&new_name), JournalEvent::Lifecycle(Note::Founded));
    let promoting = promote(&others, id);
    tokio::pin!(promoting);
    loop {
        tokio::select! {
            promoted = &mut promoting => return promoted,
            () = tokio::time::sleep(POLL_INTERVAL) => restart_if_exited(cluster, index)?,
        }
    }
}

/// Restarts the new member if it has exited. A joining member exits when the peer that it contacts
/// has not yet applied the membership change.
fn restart_if_exited(cluster: &RefCell<Cluster>, index: usize) -> Result<(), String> {
    let mut cluster = cluster.borrow_mut();
    match cluster.poll_exit(index) {
        Some(_) => cluster.restart(index),
        None => Ok(()),
    }
}
