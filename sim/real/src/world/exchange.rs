//! Another member in the place of one: what an operator does when a machine is gone, or wants a new one.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorate_sim::check::Violation;

use super::journal::{Journal, What};
use crate::cluster::Cluster;
use crate::operator::{add_learner, initial_cluster, list, promote, remove};
use crate::patience::until;

/// Between two looks at a new member's process.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Removes the member of a machine, and adds, starts and promotes another one there, with an empty disk.
pub(super) async fn exchange(
    cluster: Rc<RefCell<Cluster>>,
    journal: Rc<Journal>,
    place: usize,
    is_lost: bool,
) -> Result<(), Violation> {
    let exchanged = try_exchange(&cluster, &journal, place, is_lost).await;
    exchanged.map_err(|error| {
        let name = cluster.borrow().name(place).to_owned();
        Violation::new("converge.live", format!("cannot replace {name}: {error}"))
    })
}

async fn try_exchange(
    cluster: &RefCell<Cluster>,
    journal: &Journal,
    place: usize,
    is_lost: bool,
) -> Result<(), String> {
    let (name, others) = {
        let mut cluster = cluster.borrow_mut();
        if is_lost {
            cluster.kill(place);
            journal.note(Some(cluster.name(place)), What::Happens("loses power"));
        }
        let others = (0..cluster.size()).filter(|other| *other != place);
        let others: Vec<_> = others.map(|other| cluster.client_url(other)).collect();
        (cluster.name(place).to_owned(), others)
    };
    let id = until("listing members", async || {
        let mut last = "no member to send the request to".to_owned();
        for url in &others {
            match list(url).await {
                Ok(members) => {
                    let found = members.iter().find(|member| member.name == name);
                    return found
                        .map(|member| member.id)
                        .ok_or_else(|| format!("{name} is missing from the member list"));
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    })
    .await?;
    remove(&others, id).await?;
    let (new, peer_url) = {
        let mut cluster = cluster.borrow_mut();
        // Whether it has noticed or not: its machine is given to another one.
        cluster.replace(place);
        (cluster.name(place).to_owned(), cluster.peer_url(place))
    };
    let (id, listed) = add_learner(&others, &peer_url).await?;
    let initial = initial_cluster(&listed, id, &new);
    cluster.borrow_mut().launch(place, &initial, "existing")?;
    journal.note(Some(&new), What::Happens("is founded"));
    let promoting = promote(&others, id);
    tokio::pin!(promoting);
    loop {
        tokio::select! {
            promoted = &mut promoting => return promoted,
            () = tokio::time::sleep(LOOK_INTERVAL) => start_again(cluster, place)?,
        }
    }
}

/// A new member that asks one that has not heard of it yet refuses to start: it is started again.
fn start_again(cluster: &RefCell<Cluster>, place: usize) -> Result<(), String> {
    let mut cluster = cluster.borrow_mut();
    match cluster.ended(place) {
        Some(_) => cluster.restart(place),
        None => Ok(()),
    }
}
