//! Administrative requests (membership, leadership, compaction, alarms) that are retried across
//! members until they succeed.
//!
//! A lost response leaves the outcome unknown, so retries must be idempotent. Each operation either
//! checks the current state first or treats an "already done" error as success.

use std::time::Duration;

use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_testkit::retry::{until, until_with_attempt_timeout};
use quorate_testkit::{Cluster, requests};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

/// How long to wait for one member's response before trying the next member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// Versions take seconds to change, so faster polling would only waste CPU time.
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns a gRPC channel to `url` that connects on first use.
pub fn channel(url: &str) -> Result<Channel, String> {
    let endpoint =
        Endpoint::from_shared(url.to_string()).map_err(|error| format!("{url}: {error}"))?;
    Ok(endpoint
        .connect_timeout(Duration::from_secs(1))
        .timeout(Duration::from_secs(10))
        .connect_lazy())
}

/// Unwraps the response of the member at `url`, or describes its error.
fn unwrap_response<T>(url: &str, result: Result<Response<T>, Status>) -> Result<T, String> {
    let response = result.map_err(|status| format!("{url}: {}", status.message()))?;
    Ok(response.into_inner())
}

/// Returns `Ok` if the request succeeded, or if its error message ends with `already_done`. Such an
/// error means that an earlier attempt of the same request took effect.
fn ensure_done<T>(
    url: &str,
    result: Result<Response<T>, Status>,
    already_done: &str,
) -> Result<(), String> {
    match result {
        Err(status) if status.message().ends_with(already_done) => Ok(()),
        result => unwrap_response(url, result).map(drop),
    }
}

/// Tries `send` on each member in round-robin order until it succeeds or the overall timeout
/// expires.
async fn retry_on_any_member<T>(
    description: &str,
    urls: &[String],
    send: impl AsyncFn(&str) -> Result<T, String>,
) -> Result<T, String> {
    let round_timeout = MEMBER_TIMEOUT * (urls.len() as u32 + 1);
    until_with_attempt_timeout(description, round_timeout, async || {
        let mut last_error = "no member to send the request to".to_string();
        for url in urls {
            match tokio::time::timeout(MEMBER_TIMEOUT, send(url)).await {
                Ok(Ok(done)) => return Ok(done),
                Ok(Err(error)) => last_error = error,
                Err(_) => last_error = format!("{url}: no response within {MEMBER_TIMEOUT:?}"),
            }
        }
        Err(last_error)
    })
    .await
}

/// Returns the member list, using a linearizable read on the member at `url`.
pub async fn list(url: &str) -> Result<Vec<pb::Member>, String> {
    let mut client = ClusterClient::new(channel(url)?);
    let request = pb::MemberListRequest { linearizable: true };
    Ok(unwrap_response(url, client.member_list(request).await)?.members)
}

/// Returns the ID of the member called `name`, which need not be running.
pub async fn member_id(urls: &[String], name: &str) -> Result<u64, String> {
    retry_on_any_member("listing members", urls, async |url| {
        let found = list(url).await?.into_iter().find(|it| it.name == name);
        Ok(found.ok_or(format!("{name} is not in the member list"))?.id)
    })
    .await
}

/// Adds a learner, and returns its ID and the new member list.
pub async fn add_learner(
    urls: &[String],
    peer_url: &str,
) -> Result<(u64, Vec<pb::Member>), String> {
    let find_learner = |members: &[pb::Member]| {
        let mut members = members.iter();
        let found = members.find(|member| member.peer_urls.iter().any(|url| url == peer_url));
        found.map(|member| member.id)
    };
    retry_on_any_member("adding a learner", urls, async |url| {
        let members = list(url).await?;
        if let Some(id) = find_learner(&members) {
            return Ok((id, members));
        }
        let mut client = ClusterClient::new(channel(url)?);
        let request = pb::MemberAddRequest {
            peer_urls: vec![peer_url.to_string()],
            is_learner: true,
        };
        let members = unwrap_response(url, client.member_add(request).await)?.members;
        let id = find_learner(&members).ok_or("the new member is missing from the member list")?;
        Ok((id, members))
    })
    .await
}

/// Promotes a learner to a voter, retrying until the learner has caught up.
pub async fn promote(urls: &[String], id: u64) -> Result<(), String> {
    retry_on_any_member("promoting a learner", urls, async |url| {
        let mut client = ClusterClient::new(channel(url)?);
        let result = client.member_promote(pb::MemberPromoteRequest { id }).await;
        ensure_done(url, result, "only promote a learner member")
    })
    .await
}

/// Removes a member.
pub async fn remove(urls: &[String], id: u64) -> Result<(), String> {
    retry_on_any_member("removing a member", urls, async |url| {
        let mut client = ClusterClient::new(channel(url)?);
        let result = client.member_remove(pb::MemberRemoveRequest { id }).await;
        ensure_done(url, result, "member not found")
    })
    .await
}

/// Returns the `Status` response of the member at `url`.
pub async fn status(url: &str) -> Result<pb::StatusResponse, String> {
    let mut client = MaintenanceClient::new(channel(url)?);
    unwrap_response(url, client.status(pb::StatusRequest {}).await)
}

/// Waits until a member reports that it is the leader, and returns its ID.
pub async fn leader(urls: &[String]) -> Result<u64, String> {
    Ok(find_leader(urls).await?.0)
}

/// Waits until an online member reports that it is the leader, and returns its name.
pub async fn leader_name(cluster: &Cluster) -> Result<String, String> {
    let (_, url) = find_leader(&cluster.client_urls()).await?;
    let leader = cluster.iter().find(|it| it.client_url == url);
    Ok(leader.expect("the URL is a member's").name.clone())
}

/// Returns the name of the newest member that is not the leader.
pub async fn follower_name(cluster: &Cluster) -> Result<String, String> {
    let mut followers = cluster.names_except(&leader_name(cluster).await?);
    Ok(followers.pop().ok_or("there is no follower")?)
}

/// Transfers leadership to the member called `name`.
pub async fn transfer_leadership(cluster: &Cluster, name: &str) -> Result<(), String> {
    let urls = cluster.client_urls();
    move_leader(&urls, member_id(&urls, name).await?).await
}

/// Returns the leader's ID and client URL.
async fn find_leader(urls: &[String]) -> Result<(u64, String), String> {
    retry_on_any_member("waiting for a leader", urls, async |url| {
        let status = status(url).await?;
        let member_id = status.header.map_or(0, |header| header.member_id);
        if member_id != 0 && member_id == status.leader {
            return Ok((member_id, url.to_owned()));
        }
        Err(format!("{url} is not the leader"))
    })
    .await
}

/// Transfers leadership to the member `target_id`.
pub async fn move_leader(urls: &[String], target_id: u64) -> Result<(), String> {
    retry_on_any_member("transferring leadership", urls, async |url| {
        let status = status(url).await?;
        if status.leader == target_id {
            return Ok(());
        }
        let mut client = MaintenanceClient::new(channel(url)?);
        let request = pb::MoveLeaderRequest { target_id };
        unwrap_response(url, client.move_leader(request).await).map(drop)
    })
    .await
}

/// Returns the cluster's current revision, using a linearizable read.
pub async fn revision(urls: &[String]) -> Result<i64, String> {
    retry_on_any_member("waiting for a linearizable read", urls, read).await
}

/// Performs a linearizable read on the member at `url`, and returns the response's revision.
pub async fn read(url: &str) -> Result<i64, String> {
    let mut client = KvClient::new(channel(url)?);
    let get = requests::get("probe");
    let header = unwrap_response(url, client.range(get).await)?.header;
    Ok(header.map_or(0, |header| header.revision))
}

/// Sends one put, without retries, and returns its revision. The put is not recorded in the client
/// history that the checkers verify. It may have taken effect even if this function returns an
/// error.
pub async fn put(url: &str, key: &str, value: &[u8]) -> Result<i64, String> {
    let mut client = KvClient::new(channel(url)?);
    let put = requests::put(key, value);
    let header = unwrap_response(url, client.put(put).await)?.header;
    Ok(header.map_or(0, |header| header.revision))
}

/// Commits a Raft entry with `bytes` bytes of padding, and returns a commit index that includes it.
pub async fn pad_log(urls: &[String], bytes: usize) -> Result<u64, String> {
    let txn = requests::padding(bytes);
    retry_on_any_member("padding the Raft log", urls, async |url| {
        let mut client = KvClient::new(channel(url)?);
        unwrap_response(url, client.txn(txn.clone()).await)?;
        Ok(status(url).await?.raft_index)
    })
    .await
}

/// Compacts the key history up to `revision`, and waits for the physical compaction.
pub async fn compact(urls: &[String], revision: i64) -> Result<(), String> {
    retry_on_any_member("compacting", urls, async |url| {
        let mut client = KvClient::new(channel(url)?);
        let request = requests::physical_compaction(revision);
        let result = client.compact(request).await;
        ensure_done(url, result, "has been compacted")
    })
    .await
}

/// Defragments the member at `url`, to reclaim the space freed by compaction.
pub async fn defragment(url: &str) -> Result<(), String> {
    until("defragmenting a member", async || {
        let mut client = MaintenanceClient::new(channel(url)?);
        let done = client.defragment(pb::DefragmentRequest {}).await;
        unwrap_response(url, done).map(drop)
    })
    .await
}

/// Enables a downgrade to `version`, such as `3.6.0`, and waits until every member has stored it.
pub async fn downgrade(urls: &[String], version: &str) -> Result<(), String> {
    retry_on_any_member("enabling a downgrade", urls, async |url| {
        tokio::time::sleep(VERSION_POLL_INTERVAL).await;
        if status(url).await?.storage_version == version {
            return Ok(());
        }
        let mut client = MaintenanceClient::new(channel(url)?);
        let request = pb::DowngradeRequest {
            action: pb::downgrade_request::DowngradeAction::Enable as i32,
            version: version.to_owned(),
        };
        unwrap_response(url, client.downgrade(request).await).map(drop)
    })
    .await?;
    wait_for_storage_version(urls, version).await
}

/// Waits until every member reports `version` as its storage version.
pub async fn wait_for_storage_version(urls: &[String], version: &str) -> Result<(), String> {
    until(
        &format!("waiting for storage version {version}"),
        async || {
            for url in urls {
                let stored = status(url).await?.storage_version;
                if stored != version {
                    tokio::time::sleep(VERSION_POLL_INTERVAL).await;
                    return Err(format!("{url} reports {stored:?}"));
                }
            }
            Ok(())
        },
    )
    .await
}

/// Returns the active alarms.
pub async fn alarms(urls: &[String]) -> Result<Vec<pb::AlarmMember>, String> {
    retry_on_any_member("listing alarms", urls, async |url| {
        alarm(url, AlarmAction::Get, pb::AlarmMember::default()).await
    })
    .await
}

/// Disarms one alarm.
pub async fn disarm(urls: &[String], target: pb::AlarmMember) -> Result<(), String> {
    retry_on_any_member("disarming an alarm", urls, async |url| {
        alarm(url, AlarmAction::Deactivate, target).await.map(drop)
    })
    .await
}

async fn alarm(
    url: &str,
    action: AlarmAction,
    target: pb::AlarmMember,
) -> Result<Vec<pb::AlarmMember>, String> {
    let mut client = MaintenanceClient::new(channel(url)?);
    let request = pb::AlarmRequest {
        action: action as i32,
        member_id: target.member_id,
        alarm: target.alarm,
    };
    Ok(unwrap_response(url, client.alarm(request).await)?.alarms)
}

/// Formats the `--initial-cluster` value for the joining member `new_id`. The caller passes
/// `new_name`, because a member has no name in the member list until it has started.
pub fn initial_cluster(listed: &[pb::Member], new_id: u64, new_name: &str) -> String {
    let pairs = listed.iter().flat_map(|member| {
        let name = if member.id == new_id {
            new_name
        } else {
            &member.name
        };
        let urls = member.peer_urls.iter();
        urls.map(move |url| format!("{name}={url}"))
    });
    pairs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_cluster_includes_the_new_members_name() {
        let member = |id, name: &str, url: &str| pb::Member {
            id,
            name: name.into(),
            peer_urls: vec![url.into()],
            ..Default::default()
        };
        let listed = [member(1, "a", "http://a"), member(2, "", "http://b")];
        assert_eq!(initial_cluster(&listed, 2, "b"), "a=http://a,b=http://b");
    }
}
