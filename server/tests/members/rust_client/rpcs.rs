//! Calls every RPC.

use quorate_client::proto::v3electionpb::LeaderRequest;
use quorate_client::*;

use super::{Result, Server, options};

fn keys(kvs: &[KeyValue]) -> Vec<&str> {
    kvs.iter().map(|kv| kv.key_str().unwrap()).collect()
}

pub(crate) async fn keys_and_transactions(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    for key in ["a", "b/1", "b/2", "c"] {
        client.put(key, "old", None).await?;
    }
    let new = GetOptions::new;
    let newest = new().with_sort(SortTarget::Mod, SortOrder::Descend);
    for (key, options, expected) in [
        ("b/", new().with_prefix(), "b/1 b/2"),
        ("", new().with_prefix().with_revision(3), "a b/1"),
        ("b/2", new().with_from_key(), "b/2 c"),
        ("a", new().with_range("b/2"), "a b/1"),
        ("z", newest.with_all_keys().with_limit(1), "c"),
    ] {
        let found = client.get(key, Some(options)).await?;
        assert_eq!(keys(found.kvs()).join(" "), expected);
    }
    let mut chunks = client.get_stream("a", None).await?;
    assert_eq!(keys(chunks.message().await?.unwrap().kvs()), ["a"]);

    let put = TxnOp::put("a", "new", Some(PutOptions::new().with_prev_key()));
    let swap = Txn::new()
        .when([
            Compare::value("a", CompareOp::Equal, "old"),
            Compare::version("b/", CompareOp::Equal, 1).with_prefix(),
            Compare::mod_revision("c", CompareOp::Greater, 4),
            Compare::lease("c", CompareOp::Less, 1),
        ])
        .and_then([put, TxnOp::delete("c", None)])
        .or_else([TxnOp::get("a", None), TxnOp::txn(Txn::new())]);
    let responses = client.txn(swap.clone()).await?.op_responses();
    let [TxnOpResponse::Put(put), TxnOpResponse::Delete(_)] = &responses[..] else {
        panic!("{responses:?}")
    };
    assert_eq!(put.prev_key().unwrap().value(), b"old");
    let responses = client.txn(swap).await?.op_responses();
    let [TxnOpResponse::Get(get), TxnOpResponse::Txn(_)] = &responses[..] else {
        panic!("{responses:?}")
    };
    assert_eq!(get.kvs()[0].value_str()?, "new");

    let prefix = DeleteOptions::new().with_prefix().with_prev_key();
    let deleted = client.delete("b/", Some(prefix)).await?;
    assert_eq!(keys(deleted.prev_kvs()), ["b/1", "b/2"]);
    client.compact(5, None).await?;
    let old = client.get("a", Some(new().with_revision(4))).await;
    assert!(old.unwrap_err().is_compacted());
    let rejected = client.put("", "", None).await;
    assert!(matches!(rejected, Err(Error::GRpcStatus(_))));
    Ok(())
}

pub(crate) async fn watches_share_a_stream(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    let (mut requests, mut responses) = client.watch("a", None).await?.split();
    let mut next = async || {
        let it = responses.message().await.unwrap().unwrap();
        (
            it.watch_id(),
            it.created(),
            it.canceled(),
            it.events().len(),
        )
    };
    assert_eq!(next().await, (0, true, false, 0));
    let deletions = WatchOptions::new()
        .with_watch_id(9)
        .with_filters([WatchFilterType::NoPut]);
    for expected in [(9, true, false, 0), (-1, true, true, 0)] {
        requests.watch("a", Some(deletions.clone())).await?;
        assert_eq!(next().await, expected);
    }
    client.put("a", "", None).await?;
    assert_eq!(next().await, (0, false, false, 1));
    requests.cancel(0).await?;
    assert_eq!(next().await, (0, false, true, 0));
    client.delete("a", None).await?;
    assert_eq!(next().await, (9, false, false, 1));
    requests.request_progress().await?;
    assert_eq!(next().await, (-1, false, false, 0));

    let empty = WatchOptions::new().with_range("a");
    let rejected = client.watch("b", Some(empty)).await;
    assert!(matches!(rejected, Err(Error::WatchError(_))));
    Ok(())
}

pub(crate) async fn leases_locks_and_elections(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    let id = client.lease_grant(600, None).await?.id();
    assert_eq!(client.leases().await?.leases()[0].id(), id);
    let (mut keeper, mut renewals) = client.lease_keep_alive(id).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 600);

    let leased = LockOptions::new().with_lease(id);
    let lock = client.lock("l", Some(leased)).await?;
    let with_keys = LeaseTimeToLiveOptions::new().with_keys();
    let lease = client.lease_time_to_live(id, Some(with_keys)).await?;
    assert_eq!(lease.keys(), [lock.key()]);
    client.unlock(lock.key()).await?;

    let leader = client.campaign("e", "1", id).await?.take_leader().unwrap();
    let proclaim = ProclaimOptions::new().with_leader(leader.clone());
    client.proclaim("2", Some(proclaim.clone())).await?;
    assert_eq!(client.leader("e").await?.kv().unwrap().value(), b"2");
    let observe = LeaderRequest { name: "e".into() };
    let observed = client.call_streaming(observe).await?.message().await?;
    assert_eq!(observed.unwrap().kv.unwrap().value, "2");
    let resign = ResignOptions::new().with_leader(leader);
    client.resign(Some(resign)).await?;
    let rejected = client.proclaim("3", Some(proclaim)).await;
    assert!(matches!(rejected, Err(Error::GRpcStatus(_))));
    assert!(rejected.unwrap_err().is_not_election_leader());

    client.lease_revoke(id).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 0);
    assert!(client.lease_keep_alive(id).await.is_err());

    let leases = client.lease_client();
    let id = leases.grant(600, None).await?.id();
    assert_eq!(leases.keep_alive(id).await?.0.id(), id);
    leases.revoke(id).await?;
    assert_eq!(leases.time_to_live(id, None).await?.ttl(), -1);
    Ok(())
}

pub(crate) async fn maintenance_and_membership(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    let id = client.member_list().await?.members()[0].id();
    assert_eq!(client.status().await?.leader(), id);
    client.move_leader(id).await?;
    client.defragment().await?;
    client.hash().await?;
    assert_eq!(client.hash_kv(0).await?.hash_revision(), 1);
    let chunk = client.snapshot().await?.message().await?.unwrap();
    assert!(!chunk.blob().is_empty());
    let invalid = DowngradeOptions::Validate("x".to_owned());
    let error = client.downgrade(invalid).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);

    let url = || [format!("http://{}", quorate_testkit::free_address())];
    let learner = MemberAddOptions::new().with_is_learner();
    let added = client.member_add(url(), Some(learner)).await?;
    let learner = added.member().unwrap().id();
    client.member_update(learner, url()).await?;
    let error = client.member_promote(learner).await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert_eq!(client.member_remove(learner).await?.members().len(), 1);

    let mut member = AlarmOptions::new();
    member.with_member(id);
    let raise = client.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(member));
    let alarm = raise.await?.alarms()[0].clone();
    assert_eq!((alarm.member_id(), alarm.alarm()), (id, AlarmType::Nospace));
    let error = client.put("k", "", None).await.unwrap_err();
    assert!(error.is_no_space() && error.is_outcome_unknown());
    Ok(())
}

pub(crate) async fn users_and_roles(server: &Server) -> Result {
    let (cluster, client) = server.start(1).await?;
    for name in ["app", "root"] {
        client.role_add(name).await?;
        client.user_add(name, "old", None).await?;
        client.user_grant_role(name, name).await?;
    }
    client.user_change_password("app", "new").await?;
    let permission = Permission::read_write("app/").with_prefix();
    client.role_grant_permission("app", permission).await?;
    assert!(client.role_get("app").await?.permissions()[0].is_prefix());
    assert_eq!(client.user_get("app").await?.roles(), ["app"]);
    client.auth_enable().await?;
    assert_ne!(client.authenticate("app", "new").await?.token(), "");

    let log_in = |name, password| {
        Client::connect(
            cluster.client_urls(),
            Some(options().with_user(name, password)),
        )
    };
    assert!(log_in("app", "old").await.unwrap_err().is_auth_failed());
    let app = log_in("app", "new").await?;
    app.put("app/k", "", None).await?;
    let error = app.put("k", "", None).await.unwrap_err();
    assert!(error.code() == Code::PermissionDenied && !error.is_outcome_unknown());
    for error in [
        error,
        app.watch("k", None).await.unwrap_err(),
        app.list_and_watch("k").message().await.unwrap_err(),
        app.leader("k").await.unwrap_err(),
    ] {
        assert!(error.is_permission_denied(), "{error:?}");
    }

    let root = log_in("root", "old").await?;
    assert!(root.auth_status().await?.enabled());
    let prefix = Some(RoleRevokePermissionOptions::new().with_prefix());
    root.role_revoke_permission("app", "app/", prefix).await?;
    root.user_revoke_role("app", "app").await?;
    root.user_delete("app").await?;
    root.role_delete("app").await?;
    root.auth_disable().await?;
    assert_eq!(client.user_list().await?.users(), ["root"]);
    assert_eq!(client.role_list().await?.roles(), ["root"]);
    Ok(())
}
