//! Plans the write that returns a key to an earlier version, from its history or from a file. Keys
//! with leases follow the rule in [`crate::leased`].

use quorate_net::client::Client;
use quorate_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use super::keys::{KeyVersion, format_lease_id, parse_lease_id};
use super::octets::Octets;
use super::response::ApiError;
use crate::leased::Leases;
use crate::range::key_request;

/// The version that a key should return to. Entries sort by key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    /// The earlier lease, where 0 means none. With `None`, an existing key keeps its lease.
    pub(super) lease: Option<i64>,
}

/// The counterparts of the `undo` flags of the same names.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Consent {
    with_leases: bool,
    make_permanent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Write,
    Unchanged,
    /// The write needs a consent that the user has not given.
    Skip,
}

/// The plan for one key.
#[derive(Debug, Serialize)]
pub(crate) struct PlannedKey {
    pub(super) key: Octets,
    pub(super) value: Octets,
    /// The key's lease after the write; empty for none.
    lease: String,
    before: Option<KeyVersion>,
    needs: Consent,
    pub(super) action: Action,
}

/// A request to plan the restore of one version.
#[derive(Debug, Deserialize)]
pub(crate) struct RestoreRequest {
    key: Octets,
    value: Octets,
    lease: String,
    consent: Consent,
}

/// Plans the restore of one version. Writes nothing.
pub(crate) async fn preview_key(
    client: &Client,
    request: RestoreRequest,
) -> Result<PlannedKey, ApiError> {
    let entry = Entry {
        key: request.key.0,
        value: request.value.0,
        lease: Some(parse_lease_id(&request.lease)?),
    };
    let found = client.range(key_request(entry.key.clone())).await?;
    let current = found.kvs.into_iter().next();
    plan(
        client,
        &mut Leases::default(),
        &entry,
        current,
        request.consent,
    )
    .await
}

/// Compares `entry` with the key's `current` version.
pub(super) async fn plan(
    client: &Client,
    leases: &mut Leases,
    entry: &Entry,
    current: Option<KeyValue>,
    consent: Consent,
) -> Result<PlannedKey, ApiError> {
    let current_lease = current.as_ref().map_or(0, |kv| kv.lease);
    let past_lease = entry.lease.unwrap_or(current_lease);
    let lease = leases.compare(client, past_lease, current_lease).await?;
    let needs = Consent {
        with_leases: lease.involves_lease(),
        make_permanent: lease.is_gone,
    };
    let has_value = current.as_ref().is_some_and(|kv| kv.value == entry.value);
    let action = if has_value && lease.is_settled() {
        Action::Unchanged
    } else if consent.covers(needs) {
        Action::Write
    } else {
        Action::Skip
    };
    Ok(PlannedKey {
        key: entry.key[..].into(),
        value: entry.value[..].into(),
        lease: format_lease_id(if lease.is_gone { 0 } else { past_lease }),
        before: current.map(KeyVersion::from),
        needs,
        action,
    })
}

impl Consent {
    fn covers(self, needs: Self) -> bool {
        (self.with_leases || !needs.with_leases) && (self.make_permanent || !needs.make_permanent)
    }
}
