//! `quorate-client` and ordinary tokio code against a simulated cluster.

use std::time::Duration;

use quorate_client::{Code, GetOptions, PutOptions, Session};
use quorate_sim::embedded::{self, Cluster, Options};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn tokio_and_the_cluster_share_one_clock() {
    embedded::check("clock", 0..2, |cluster| {
        cluster.run_tokio(async |simulation| {
            let (client, start) = (simulation.client(), Instant::now());
            let cluster_start = simulation.cluster().now();
            let lease = client.lease_grant(5, None).await.unwrap().id();
            client
                .put("k", "v", Some(PutOptions::new().with_lease(lease)))
                .await
                .unwrap();
            let mut watch = client.watch("k", None).await.unwrap();
            let mut expiry = tokio::spawn(async move {
                while watch.message().await.unwrap().unwrap().events().is_empty() {}
            });
            timeout(3 * SECOND, &mut expiry).await.unwrap_err();
            assert_eq!(
                client.lease_time_to_live(lease, None).await.unwrap().ttl(),
                1
            );
            tokio::select! {
                expired = expiry => expired.unwrap(),
                () = sleep(3 * SECOND) => panic!("the lease did not expire"),
            }
            assert_eq!(simulation.cluster().now() - cluster_start, start.elapsed());
        })
    });
}

#[test]
fn session_survives_the_leader_and_ends_with_the_quorum() {
    embedded::check("session", 0..3, |cluster| {
        cluster.run_tokio(async |simulation| {
            let client = simulation.client();
            let session = Session::new(&client, 10).await.unwrap();
            let leadership = session.campaign("election", "me").await.unwrap();
            let leader = simulation.cluster().leader().unwrap();
            simulation.cluster().pause(leader);
            timeout(20 * SECOND, leadership.lost()).await.unwrap_err();
            client.put("k", "v", None).await.unwrap();
            simulation.cluster().crash((leader + 1) % 3);
            timeout(11 * SECOND, leadership.lost()).await.unwrap();
        })
    });
}

#[test]
fn errors_are_those_of_a_real_member() {
    Cluster::new(0, Options::default()).run_tokio(async |simulation| {
        let client = simulation.client();
        let empty_key = client.put("", "v", None).await.unwrap_err();
        assert_eq!(empty_key.code(), Code::InvalidArgument);
        client.put("k", "v", None).await.unwrap();
        client.compact(2, None).await.unwrap();
        let old = GetOptions::new().with_revision(1).with_serializable();
        assert!(client.get("k", Some(old)).await.unwrap_err().is_compacted());
        assert_eq!(client.member_list().await.unwrap().members().len(), 3);
        assert_eq!(
            client.defragment().await.unwrap_err().code(),
            Code::Unimplemented
        );
        (0..3).for_each(|member| simulation.cluster().crash(member));
        assert!(
            !client
                .put("k", "v", None)
                .await
                .unwrap_err()
                .is_outcome_unknown()
        );
    });
}
