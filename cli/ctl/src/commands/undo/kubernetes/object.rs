//! Recognizes a Kubernetes object by its key and value, and reads the metadata that decides whether
//! a controller deletes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_cli::keys::is_namespaced_resource;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";

/// An object in the API server's storage.
pub(super) struct Object {
    pub(super) key: Bytes,
    /// The API server's `--etcd-prefix`, with a trailing slash.
    pub(super) root: String,
    /// The key's segment for the resource, such as `pods`. That of a custom resource follows its
    /// API group and a slash.
    pub(super) resource: String,
    /// Empty for a cluster-scoped object.
    pub(super) namespace: String,
    pub(super) name: String,
    /// `None` if the value is encrypted, or in CBOR.
    pub(super) metadata: Option<Metadata>,
    /// Whether only an API server writes this encoding. Calico, for example, stores similar JSON.
    pub(super) has_own_encoding: bool,
}

/// The facts in a readable object.
pub(super) struct Metadata {
    pub(super) uid: String,
    pub(super) is_terminating: bool,
    /// The object is deleted once all of these are gone. A token's service account is one of them.
    pub(super) owners: Vec<Owner>,
}

/// An `OwnerReference`.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
pub(super) struct Owner {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
    /// Empty if a token names its service account without a UID.
    #[prost(string, tag = "4")]
    uid: String,
}

impl Object {
    /// Returns `None` if the value is not a Kubernetes object.
    pub(super) fn parse(key: &Bytes, value: &[u8]) -> Option<Self> {
        let has_own_encoding = [PROTOBUF_PREFIX, ENCRYPTED_PREFIX]
            .iter()
            .any(|prefix| value.starts_with(prefix));
        let content = Content::decode(value);
        if content.is_none() && !has_own_encoding && !value.starts_with(CBOR_PREFIX) {
            return None;
        }
        let mut segments = Vec::from_iter(std::str::from_utf8(key).ok()?.split('/'));
        let name = segments.pop()?;
        let is_namespaced = match &content {
            Some(content) => !content.metadata.namespace.is_empty(),
            None => seems_namespaced(&segments),
        };
        let namespace = if is_namespaced { segments.pop()? } else { "" };
        let mut resource = segments.pop()?.to_owned();
        let parent = *segments.last()?;
        let is_custom = match &content {
            Some(content) => content.group() == Some(parent) && parent.contains('.'),
            // The first segment belongs to the API server's prefix, such as `/kubernetes.io`.
            None => parent.contains('.') && segments.len() > 2,
        };
        if is_custom {
            resource = format!("{}/{resource}", segments.pop()?);
        } else if parent == "services" && matches!(&*resource, "specs" | "endpoints") {
            segments.pop();
            resource = resource.replace("specs", "services");
        }
        Some(Self {
            key: key.clone(),
            root: segments.join("/") + "/",
            resource,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            metadata: content.map(Content::into_metadata),
            has_own_encoding,
        })
    }

    pub(super) fn owners(&self) -> &[Owner] {
        self.metadata.as_ref().map_or(&[], |it| &it.owners)
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.metadata.as_ref().is_some_and(|it| it.is_terminating)
    }

    /// Returns whether `owner`, which has this object's name, refers to it.
    pub(super) fn is(&self, owner: &Owner) -> bool {
        if let Some(metadata) = self.metadata.as_ref().filter(|_| !owner.uid.is_empty()) {
            return metadata.uid == owner.uid;
        }
        let plural = self.resource.rsplit('/').next().unwrap_or_default();
        plural.starts_with(owner.kind.to_lowercase().trim_end_matches('y'))
    }
}

/// Returns how long a `Lease` object is valid without a renewal.
pub(super) fn lease_seconds(value: &[u8]) -> Option<u64> {
    let seconds = match value.strip_prefix(PROTOBUF_PREFIX) {
        Some(message) => {
            let lease = Lease::decode(Envelope::decode(message).ok()?.object).ok()?;
            lease.spec?.lease_duration_seconds
        }
        None => {
            let lease: Lease = serde_json::from_slice(value).ok()?;
            lease.spec?.lease_duration_seconds
        }
    };
    seconds.try_into().ok()
}

/// Judges by the segments that precede the name of an unreadable object.
fn seems_namespaced(segments: &[&str]) -> bool {
    match segments {
        [.., "services", "specs" | "endpoints", _] => true,
        [.., resource, _] if is_namespaced_resource(resource.as_bytes()) => true,
        [_, _, .., group, _, _] => group.contains('.'),
        _ => false,
    }
}

/// The fields that all objects have.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Content {
    api_version: String,
    kind: String,
    metadata: ObjectMeta,
}

impl Content {
    fn decode(value: &[u8]) -> Option<Self> {
        let Some(message) = value.strip_prefix(PROTOBUF_PREFIX) else {
            let content: Self = serde_json::from_slice(value).ok()?;
            // A manifest that an application stores has no UID.
            return (!content.metadata.uid.is_empty()).then_some(content);
        };
        let envelope = Envelope::decode(message).ok()?;
        let TypeMeta { api_version, kind } = envelope.type_meta?;
        Some(Self {
            api_version,
            kind,
            metadata: AnyObject::decode(envelope.object).ok()?.metadata?,
        })
    }

    fn group(&self) -> Option<&str> {
        Some(self.api_version.split_once('/')?.0)
    }

    fn into_metadata(self) -> Metadata {
        let mut metadata = self.metadata;
        let mut annotation = |name| metadata.annotations.remove(name);
        if self.kind == "Secret"
            && let Some(name) = annotation("kubernetes.io/service-account.name")
        {
            let uid = annotation("kubernetes.io/service-account.uid").unwrap_or_default();
            let kind = "ServiceAccount".to_owned();
            metadata.owner_references.push(Owner { kind, name, uid });
        }
        Metadata {
            uid: metadata.uid,
            is_terminating: metadata.deletion_timestamp.is_some(),
            owners: metadata.owner_references,
        }
    }
}

/// Kubernetes' `runtime.Unknown`, which wraps every object in protobuf.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(bytes = "bytes", tag = "2")]
    object: Bytes,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Message)]
struct AnyObject {
    #[prost(message, optional, tag = "1")]
    metadata: Option<ObjectMeta>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ObjectMeta {
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(message, optional, tag = "9")]
    #[serde(deserialize_with = "presence")]
    deletion_timestamp: Option<()>,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<Owner>,
}

#[derive(Message, Deserialize)]
struct Lease {
    #[prost(message, optional, tag = "2")]
    spec: Option<LeaseSpec>,
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LeaseSpec {
    #[prost(int32, tag = "2")]
    lease_duration_seconds: i32,
}

fn presence<'de, D: Deserializer<'de>>(field: D) -> Result<Option<()>, D::Error> {
    Ok(Option::<IgnoredAny>::deserialize(field)?.map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_an_encrypted_object_shows_its_api_server_and_resource() {
        for root in ["/registry/", "/registry/blue/", "/kubernetes.io/"] {
            for (path, resource, namespace) in [
                ("secrets/shop/a", "secrets", "shop"),
                ("namespaces/a", "namespaces", ""),
                ("services/specs/shop/a", "services", "shop"),
                ("example.com/queues/shop/a", "example.com/queues", "shop"),
                ("example.com/secrets/shop/a", "example.com/secrets", "shop"),
                ("example.com/zones/a", "example.com/zones", ""),
            ] {
                let key = format!("{root}{path}");
                let it = Object::parse(&key.clone().into(), b"k8s:enc:aescbc:v1:").unwrap();
                let found = [&it.root, &it.resource, &it.namespace, &it.name];
                assert_eq!(found, [root, resource, namespace, "a"], "{key}");
            }
        }
    }

    #[test]
    fn owners_and_a_deletion_are_read_from_protobuf() {
        let field = |number: u8, content: &[u8]| {
            [&[number << 3 | 2, content.len() as u8], content].concat()
        };
        let owner = [field(1, b"StatefulSet"), field(3, b"db"), field(4, b"1")];
        let metadata = [
            field(3, b"shop"),
            field(5, b"2"),
            field(9, b"\x08\x01"),
            field(13, &owner.concat()),
        ];
        let value = [
            PROTOBUF_PREFIX,
            &field(1, &[field(1, b"v1"), field(2, b"Pod")].concat()),
            &field(2, &field(1, &metadata.concat())),
        ];
        let pod = Object::parse(&"/registry/pods/shop/db-0".into(), &value.concat()).unwrap();
        assert!(pod.is_terminating());
        assert_eq!([&pod.owners()[0].name, &pod.owners()[0].uid], ["db", "1"]);
    }
}
