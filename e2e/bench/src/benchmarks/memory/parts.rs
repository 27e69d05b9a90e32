//! Building blocks shared by the generated Kubernetes objects.

use std::fmt::Write as _;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::wire::Message;

/// The condition types in a pod's status.
pub(super) const CONDITIONS: [&str; 5] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
];

/// Wraps an object in Kubernetes' storage format: a magic prefix, then a `runtime.Unknown` message
/// with the object's type.
pub(super) fn storage_envelope(version: &str, kind: &str, object: Message) -> Vec<u8> {
    let kind = Message::default().text(1, version).text(2, kind);
    let unknown = Message::default()
        .message(1, kind)
        .message(2, object)
        .text(3, "")
        .text(4, "");
    [b"k8s\0", &unknown.into_bytes()[..]].concat()
}

pub(super) fn projected_volume(token: &str) -> Message {
    let service_account = Message::default()
        .text(1, "")
        .number(2, 3607)
        .text(3, "token");
    let root = Message::default().message(1, Message::default().text(1, "kube-root-ca.crt"));
    let sources = Message::default()
        .message(1, Message::default().message(4, service_account))
        .message(1, Message::default().message(3, root))
        .number(2, 420);
    Message::default()
        .text(1, token)
        .message(2, Message::default().message(26, sources))
}

pub(super) fn managed_fields_entry(
    manager: &str,
    at: u64,
    subresource: &str,
    fields: &str,
) -> Message {
    Message::default()
        .text(1, manager)
        .text(2, "Update")
        .text(3, "v1")
        .message(4, time(at))
        .text(6, "FieldsV1")
        .message(7, Message::default().text(1, fields))
        .text(8, subresource)
}

pub(super) fn owner_reference(kind: &str, name: &str, uid: &str) -> Message {
    Message::default()
        .text(1, kind)
        .text(3, name)
        .text(4, uid)
        .text(5, "apps/v1")
        .number(6, 1)
        .number(7, 1)
}

pub(super) fn time(seconds: u64) -> Message {
    Message::default().number(1, seconds)
}

pub(super) fn node_name(number: u64) -> String {
    format!(
        "ip-10-{}-{}-{}.eu-central-1.compute.internal",
        number >> 14 & 255,
        number >> 7 & 127,
        number & 127
    )
}

pub(super) fn hex(random: &mut SmallRng, bytes: usize) -> String {
    (0..bytes)
        .map(|_| format!("{:02x}", random.random::<u8>()))
        .collect()
}

pub(super) fn uuid(random: &mut SmallRng) -> String {
    let hex = hex(random, 16);
    format!(
        "{}-{}-{}-{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..]
    )
}

/// Returns `count` random characters from the alphabet that Kubernetes uses for generated names.
pub(super) fn name_suffix(random: &mut SmallRng, count: usize) -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    (0..count)
        .map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())]))
        .collect()
}

/// Returns the JSON for a pod's `managedFields` entry that lists the status fields set by the
/// kubelet.
pub(super) fn status_fields(address: &str) -> String {
    let mut json = String::from(r#"{"f:status":{"f:conditions":{"#);
    for condition in CONDITIONS.iter().filter(|it| **it != "PodScheduled") {
        let _ = write!(
            json,
            r#""k:{{\"type\":\"{condition}\"}}":{{".":{{}},"f:lastProbeTime":{{}},"f:lastTransitionTime":{{}},"f:status":{{}},"f:type":{{}}}},"#
        );
    }
    json.pop();
    let _ = write!(
        json,
        r#"}},"f:containerStatuses":{{}},"f:hostIP":{{}},"f:hostIPs":{{}},"f:phase":{{}},"f:podIP":{{}},"f:podIPs":{{".":{{}},"k:{{\"ip\":\"{address}\"}}":{{".":{{}},"f:ip":{{}}}}}},"f:startTime":{{}}}}}}"#
    );
    json
}
