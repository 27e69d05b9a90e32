//! The names that the docs give in prose and tables. This module only has to compile.

use std::process::ExitCode;

use quorate_client::proto::{authpb, etcdserverpb, mvccpb, v3electionpb, v3lockpb};
use quorate_client::transport::Endpoint;
use quorate_client::{
    AuthClient, Client, ClusterClient, Code, ConnectOptions, ElectionClient, Error, KvClient,
    LeaseClient, ListWatch, LockClient, MaintenanceClient, Ownership, Result, Session, WatchClient,
    WatchStream,
};
use quorate_server::embed::Member;
use quorate_sim::embedded::Cluster;
use quorate_sim::{check, embedded, history, load, options, plan, run, scenario};

const MAIN: fn() -> ExitCode = quorate_server::program::main;

fn porting_table(endpoints: Vec<Endpoint>, options: ConnectOptions) -> Result<Client> {
    let client = Client::from_endpoints(endpoints, Some(options))?;
    let _: (KvClient, WatchClient) = (client.kv_client(), client.watch_client());
    let _: (LeaseClient, AuthClient) = (client.lease_client(), client.auth_client());
    let _: (LockClient, ElectionClient) = (client.lock_client(), client.election_client());
    let _: ClusterClient = client.cluster_client();
    let _: MaintenanceClient = client.maintenance_client();
    Ok(client.with_timeout(None))
}

fn errors(error: &Error) -> bool {
    match error {
        Error::GRpcStatus(status) => status.code() == Code::Unavailable,
        Error::OutcomeUnknown(cause) => cause.is_outcome_unknown() || cause.is_transient(),
        Error::Unreachable { .. } | Error::Tls { .. } | Error::InvalidArgs(_) => true,
        Error::Restored => true,
        _ => error.is_lease_not_found() || error.is_no_leader() || error.is_no_space(),
    }
}

async fn recipes(client: &Client, session: Session) -> Result<()> {
    let _: WatchStream = client.watch("key", None).await?;
    let _: ListWatch = client.list_and_watch("/prefix/");
    client.lock("name", None).await?;
    client.campaign("name", "value", 1).await?;
    client.observe("name").await?;
    let leadership: Ownership = session.campaign("name", "value").await?;
    let _: i64 = leadership.fencing_token();
    leadership.lost().await;
    Ok(())
}

fn embedded_cluster() {
    let _ = Member::builder("data")
        .name("m1")
        .peer_url("http://127.0.0.1:2380")
        .initial_cluster([("m1", "http://127.0.0.1:2380")])
        .flag("heartbeat-interval", 100);
}

fn faults(cluster: &mut Cluster) {
    cluster.crash(0);
    cluster.lose_power(0);
    cluster.pause(0);
    cluster.partition(&[0]);
}
