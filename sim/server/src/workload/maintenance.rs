//! Maintenance workloads: requested checkpoints, snapshot downloads and the response to NOSPACE.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_core::maintenance::offline::Replay;
use quorate_core::store::lease;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_sim_clients::history::{CallResponse, Request};
use sha2::{Digest as _, Sha256};
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT, run_script};
use crate::backups::{DIGEST_BYTES, all_keys};
use crate::wait::Wait;
use crate::{shortages, world};

pub(super) async fn request_checkpoints(mut actor: Actor, interval: Duration) {
    let machines = world::with(|world| world.members.len());
    let clients: Vec<_> = (0..machines)
        .map(|it| Rc::new(actor.connect(Some(it))))
        .collect();
    let mut calls = Vec::new();
    while actor.pause(interval).await {
        let machine = actor.rng.below(machines as u64) as usize;
        let (client, caller) = (Rc::clone(&clients[machine]), actor.caller(Some(machine)));
        let cancel_after = *actor.rng.pick(&[interval / 2, 2 * CALL_TIMEOUT]);
        let request = async move {
            timeout(cancel_after, defragment(&client))
                .await
                .unwrap_or(Ok(()))
        };
        // A sick member must not keep the others from writing checkpoints.
        calls.push(spawn_local(run_script(
            caller.awaiting(Wait::Checkpoint),
            "defragment",
            CALL_TIMEOUT,
            request,
        )));
    }
    join_all(calls).await;
}

/// Requests a checkpoint, which an injected error can fail without any other effect on clients.
async fn defragment(client: &Client) -> Result<(), ClientError> {
    let failures = || world::with(|it| it.disks.iter().map(|it| it.counts().syncs_failed).sum());
    let before: u64 = failures();
    let error = client.defragment().await.err();
    error.filter(|_| failures() == before).map_or(Ok(()), Err)
}

/// Follows the runbook when writes fail with NOSPACE. An alarm for a volume must end by itself.
pub(super) async fn free_space(mut actor: Actor) {
    let (client, caller) = (actor.connect(None), actor.caller(None));
    loop {
        let is_final = !actor.pause(Duration::from_secs(1)).await;
        if world::with(|it| it.storage.has_alarm() || is_final && shortages::is_volume_short(it)) {
            let _ = run_script(
                caller.awaiting(Wait::PhysicalCompaction),
                "free space",
                CALL_TIMEOUT,
                shrink(&client),
            )
            .await;
        }
    }
}

async fn shrink(client: &Client) -> Result<(), ClientError> {
    let (model, quota) = world::with(|it| (it.storage.model.clone(), it.features.quota_bytes));
    let (mut revision, physical) = (model.revision(), true);
    for large in model.keys_at(revision).filter(|it| it.value.len() > 256) {
        // The end of the range tells this request from the workload's.
        let delete = pb::DeleteRangeRequest {
            key: large.key.clone(),
            range_end: [&large.key[..], b"\0\0"].concat().into(),
            prev_kv: false,
        };
        let header = client.delete_range(delete).await?.header;
        revision = header.map_or(revision, |it| it.revision);
    }
    let compacted = client
        .compact(pb::CompactionRequest { revision, physical })
        .await;
    if world::with(|it| it.storage.model.compacted()) < revision {
        compacted?;
    }
    for pb::AlarmMember { member_id, alarm } in quota.map_or_else(Vec::new, |_| model.alarms()) {
        let action = pb::alarm_request::AlarmAction::Deactivate.into();
        client
            .alarm(pb::AlarmRequest {
                action,
                member_id,
                alarm,
            })
            .await?;
    }
    Ok(())
}

pub(super) async fn download_snapshots(mut actor: Actor, interval: Duration) {
    world::with(|world| world.downloader = actor.number);
    while actor.pause(interval).await {
        let (client, caller) = (actor.connect(None), actor.caller(None));
        let _ = run_script(
            caller.awaiting(Wait::Download),
            "download",
            CALL_TIMEOUT,
            download(&actor, &client),
        )
        .await;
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
        .range(&all_keys())
        .map_err(|it| it.to_string())
}
