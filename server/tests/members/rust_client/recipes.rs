//! Tests list-and-watch, sessions, locks and elections.

use quorate_client::{Client, Error, GetOptions, Loss, Session, Txn, Update};
use quorate_testkit::wait_until;

use super::{Result, Server};

/// Waits until the lock or election `l` has `length` keys.
pub(crate) async fn wait_for_queue(client: &Client, length: i64) {
    let read = || client.get("l/", Some(GetOptions::new().with_prefix()));
    let has_length = async || read().await.unwrap().count() == length;
    wait_until("the queue has the expected length", has_length).await;
}

pub(crate) async fn list_and_watch_survives_compaction(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    client.put("p/a", "", None).await?;
    let mut updates = client.list_and_watch("p/");
    let update = updates.message().await?;
    assert!(matches!(update, Update::Snapshot { revision: 2, .. }));
    // The watch starts with the next read of the stream, which is after this compaction.
    client.delete("p/a", None).await?;
    client.put("p/b", "", None).await?;
    client.compact(4, None).await?;
    let update = updates.message().await?;
    assert!(matches!(update, Update::Snapshot { kvs, .. } if kvs[0].key() == b"p/b"));
    client.put("p/c", "", None).await?;
    let update = updates.message().await?;
    assert!(matches!(update, Update::Events { revision: 5, .. }));
    Ok(())
}

pub(crate) async fn watchers_notice_a_lower_revision(server: &Server) -> Result {
    let (mut cluster, client) = server.start(1).await?;
    for _ in 0..9 {
        client.put("p/a", "", None).await?;
    }
    let lock = Session::new(&client, 600).await?.lock("l").await?;
    let mut stream = client.watch("p/a", None).await?;
    stream.message().await?;
    let mut updates = client.list_and_watch("p/");
    updates.message().await?;
    // This has the effect of restoring a snapshot of the empty cluster.
    cluster[0].wipe()?;
    cluster[0].start();
    assert!(matches!(stream.message().await, Err(Error::Restored)));
    let update = updates.message().await?;
    assert!(matches!(update, Update::Snapshot { kvs, .. } if kvs.is_empty()));
    assert!(matches!(lock.lost().await, Loss::KeyDeleted));
    Ok(())
}

pub(crate) async fn replaced_leader_is_fenced(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    let mut leaders = client.observe("l").await?;
    let old = Session::new(&client, 600).await?.campaign("l", "a").await?;
    let new = tokio::spawn(Session::new(&client, 600).await?.campaign("l", "c"));
    wait_for_queue(&client, 2).await;
    old.proclaim("b").await?;
    assert!(!new.is_finished());

    client.lease_revoke(old.session().lease_id()).await?;
    let new = new.await??;
    assert!(new.fencing_token() > old.fencing_token());
    for (owner, may_write) in [(&old, false), (&new, true)] {
        let fenced = Txn::new().when([owner.fence()]);
        assert_eq!(client.txn(fenced).await?.succeeded(), may_write);
    }
    assert!(matches!(old.lost().await, Loss::KeyDeleted));
    assert!(matches!(old.proclaim("").await, Err(Error::SessionLost(_))));
    assert!(matches!(old.release().await, Err(Error::SessionLost(_))));
    for value in ["a", "b", "c"] {
        let leader = leaders.message().await?.unwrap();
        assert_eq!(leader.kv().unwrap().value_str()?, value);
    }
    new.release().await?;
    assert_eq!(client.leases().await?.leases(), []);
    Ok(())
}

pub(crate) async fn canceled_waiter_leaves_the_queue(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    // The Lock service and sessions share one queue.
    client.lock("l", None).await?;
    let waiter = tokio::spawn(Session::new(&client, 600).await?.lock("l"));
    wait_for_queue(&client, 2).await;
    waiter.abort();
    assert!(waiter.await.unwrap_err().is_cancelled());
    wait_for_queue(&client, 1).await;
    Ok(())
}
