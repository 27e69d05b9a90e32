//! Provokes the errors that the client's documentation lists.

use quorate_client::*;

use super::{Result, Server};

pub(crate) async fn missing_lease_is_recognized(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    let session = Session::new(&client, 600).await?;
    let id = session.lease_id();
    client.lease_revoke(id).await?;
    let put = Some(PutOptions::new().with_lease(id));
    let lock = Some(LockOptions::new().with_lease(id));
    for error in [
        client.put("k", "", put).await.unwrap_err(),
        client.lease_revoke(id).await.unwrap_err(),
        client.lease_keep_alive(id).await.unwrap_err(),
        client.lock("l", lock).await.unwrap_err(),
        client.campaign("e", "", id).await.unwrap_err(),
        session.lock("l").await.unwrap_err(),
    ] {
        assert!(error.is_lease_not_found(), "{error:?}");
    }
    let error = client.member_remove(1).await.unwrap_err();
    assert!(error.code() == Code::NotFound && !error.is_lease_not_found());
    Ok(())
}

pub(crate) async fn rejections_are_as_documented(server: &Server) -> Result {
    let (_cluster, client) = server.start(1).await?;
    macro_rules! assert_code {
        ($code:ident: $($call:expr,)*) => {$(
            assert_eq!($call.await.unwrap_err().code(), Code::$code, "{}", stringify!($call));
        )*};
    }
    let lease = || Some(LeaseGrantOptions::new().with_id(7));
    client.lease_grant(600, lease()).await?;
    client.role_add("app").await?;
    let member = client.member_list().await?.members()[0].clone();
    let put = || TxnOp::put("k", "", None);
    let sorted = GetOptions::new().with_sort(SortTarget::Mod, SortOrder::Descend);
    assert_code! { InvalidArgument:
        client.get("", None),
        client.delete("", None),
        client.put("absent", "", Some(PutOptions::new().with_ignore_value())),
        client.put("k", vec![0; 1_600_000], None),
        client.txn(Txn::new().and_then([put(), put()])),
        client.txn(Txn::new().and_then(vec![TxnOp::get("k", None); 129])),
        client.member_add(["nonsense"], None),
        client.user_add("", "", None),
        client.role_add(""),
        client.role_grant_permission("app", Permission::read("b").with_range_end("a")),
    }
    assert_code! { FailedPrecondition:
        client.lease_grant(600, lease()),
        client.member_add(member.peer_urls(), None),
        client.member_promote(member.id()),
        client.move_leader(1),
        client.auth_enable(),
        client.authenticate("absent", ""),
        client.user_get("absent"),
        client.role_add("app"),
        client.role_revoke_permission("app", "k", None),
    }
    assert_code! { NotFound:
        client.member_promote(1),
        client.member_update(1, member.peer_urls()),
    }
    assert_code! { OutOfRange: client.lease_grant(i64::MAX, None), }
    assert_code! { ResourceExhausted: client.put("k", vec![0; 3 << 20], None), }
    assert_code! { Unimplemented:
        async { client.get_stream("k", Some(sorted)).await?.message().await },
    }

    let future = Some(GetOptions::new().with_revision(99));
    for error in [
        client.get("k", future).await.unwrap_err(),
        client.compact(99, None).await.unwrap_err(),
        client.hash_kv(99).await.unwrap_err(),
    ] {
        assert!(error.is_future_revision(), "{error:?}");
    }
    let error = client.leader("e").await.unwrap_err();
    assert!(error.is_no_election_leader() && !error.is_no_leader());
    Ok(())
}
