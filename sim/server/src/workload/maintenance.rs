//! Maintenance workloads: requested checkpoints and snapshot downloads.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::lease;
use quorate_core::offline::Replay;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_sim_clients::history::{CallResponse, Request};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT};
use crate::backups::{DIGEST_BYTES, all_keys};
use crate::world;

pub(super) async fn request_checkpoints(mut actor: Actor, interval: Duration) {
    let machines = world::with(|world| world.members.len());
    let clients: Vec<_> = (0..machines).map(|it| actor.connect(Some(it))).collect();
    while actor.pause(interval).await {
        // A sick member must not keep the others from writing checkpoints.
        let _ = timeout(interval, actor.rng.pick(&clients).defragment()).await;
    }
}

pub(super) async fn download_snapshots(mut actor: Actor, interval: Duration) {
    while actor.pause(interval).await {
        let client = actor.connect(None);
        let _ = timeout(CALL_TIMEOUT, download(&actor, &client)).await;
    }
}

/// Downloads a snapshot, which enters the history as a serializable read of all keys.
pub(super) async fn download(actor: &Actor, client: &Client) -> Result<(), ClientError> {
    let (mut chunks, mut file) = (client.snapshot().await?, Vec::new());
    while let Some(chunk) = chunks.message().await? {
        file.extend_from_slice(&chunk.blob);
    }
    let keys =
        read_keys(file.into()).map_err(|it| format!("a downloaded snapshot is unusable: {it}"));
    world::check("snapshot.content", keys.clone().map(drop));
    if let Ok(keys) = keys {
        let response = async { Ok(CallResponse::Range(keys)) };
        actor
            .recorder
            .record(actor.number, Request::Range(all_keys()), response)
            .await;
    }
    Ok(())
}

fn read_keys(mut file: Bytes) -> Result<pb::RangeResponse, String> {
    let digest = file.split_off(file.len().saturating_sub(DIGEST_BYTES));
    if digest != Sha256::digest(&file)[..] {
        return Err("its checksum is wrong".to_owned());
    }
    let state = Replay::begin(Some(file.into()), lease::Config::default(), usize::MAX);
    state
        .map_err(|it| it.to_string())?
        .view()
        .read_range(&all_keys())
        .map_err(|it| it.to_string())
}
