//! Generates realistic Kubernetes objects from a seed, encoded as an API server stores them:
//! protobuf with managed fields.
//!
//! Field numbers follow the published Kubernetes types. As in a real cluster, pods differ in names,
//! IDs, addresses, hashes and timestamps, and the pods of a deployment share a template. An update
//! changes what a kubelet would: a condition, a container's restart count, or a managed field's
//! timestamp.

use std::fmt::Write as _;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::parts::{
    CONDITIONS, hex, managed_fields_entry, name_suffix, node_name, owner_reference,
    projected_volume, status_fields, storage_envelope, time, uuid,
};
use super::wire::Message;

/// The number of pods per deployment.
const REPLICAS: u64 = 40;
pub(super) const PODS_PER_NODE: u64 = 30;
/// An arbitrary Unix time on which all timestamps are based.
const EPOCH_SECONDS: u64 = 1_750_000_000;

const WORDS: [&str; 48] = [
    "account",
    "audit",
    "billing",
    "booking",
    "cache",
    "cart",
    "catalog",
    "checkout",
    "config",
    "consumer",
    "customer",
    "delivery",
    "device",
    "document",
    "export",
    "feed",
    "fraud",
    "gateway",
    "geo",
    "identity",
    "import",
    "index",
    "inventory",
    "invoice",
    "ledger",
    "loyalty",
    "mailer",
    "media",
    "metrics",
    "notify",
    "order",
    "partner",
    "payment",
    "pricing",
    "profile",
    "quota",
    "ranking",
    "refund",
    "report",
    "review",
    "search",
    "session",
    "shipping",
    "stock",
    "tax",
    "ticket",
    "upload",
    "worker",
];

/// A deterministic generator of Kubernetes objects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Objects {
    pub(crate) seed: u64,
}

/// The pod template that all pods of a deployment share.
struct Template {
    name: String,
    namespace: String,
    hash: String,
    owner: String,
    containers: Vec<Container>,
    labels: Vec<(String, String)>,
    annotations: Vec<(String, String)>,
}

struct Container {
    name: String,
    image: String,
    digest: String,
    port: u64,
    env: Vec<(String, String)>,
    mounts: Vec<(String, String)>,
}

impl Objects {
    /// Returns a pod's key and value, in the form that an API server stores when encryption at rest
    /// is enabled. Random bytes simulate the ciphertext.
    pub(crate) fn encrypted_pod(self, number: u64, version: u64) -> (String, Vec<u8>) {
        let (key, mut value) = self.pod(number, version);
        self.random(100 + version, number).fill(&mut value[..]);
        (key, [b"k8s:enc:aescbc:v1:key1:", &value[..]].concat())
    }

    /// Returns a pod's key, and its value after `version` updates.
    pub(crate) fn pod(self, number: u64, version: u64) -> (String, Vec<u8>) {
        // Assign consecutive pods round-robin to a group of eight Kubernetes Deployments, as if
        // those Deployments were rolled out concurrently.
        let template = self.template(number / (REPLICAS * 8) * 8 + number % 8);
        let mut random = self.random(1, number);
        let suffix = name_suffix(&mut random, 5);
        let name = format!("{}-{}-{suffix}", template.name, template.hash);
        let node = node_name(number / PODS_PER_NODE);
        let created = EPOCH_SECONDS + number / 4;
        let uid = uuid(&mut random);
        let address = format!(
            "10.{}.{}.{}",
            number >> 16 & 63,
            number >> 8 & 255,
            number & 255
        );
        let token_volume = format!("kube-api-access-{}", name_suffix(&mut random, 5));
        let status = self.status(&template, number, version, created, &address, &mut random);
        let meta = Message::default()
            .text(1, &name)
            .text(2, format!("{}-{}-", template.name, template.hash))
            .text(3, &template.namespace)
            .text(4, "")
            .text(5, &uid)
            .text(6, "")
            .number(7, 1)
            .message(8, time(created))
            .map(11, template.labels.iter().map(|(key, value)| (key, value)))
            .map(
                12,
                template.annotations.iter().map(|(key, value)| (key, value)),
            )
            .message(
                13,
                owner_reference(
                    "ReplicaSet",
                    &format!("{}-{}", template.name, template.hash),
                    &template.owner,
                ),
            )
            .message(
                17,
                managed_fields_entry(
                    "kube-controller-manager",
                    created,
                    "",
                    &template.spec_fields(),
                ),
            )
            .message(
                17,
                managed_fields_entry(
                    "kubelet",
                    created + 3 + version * 61,
                    "status",
                    &status_fields(&address),
                ),
            );
        let spec = Message::default()
            .message(1, projected_volume(&token_volume))
            .each(1, ["config", "scratch"], |volume| {
                let source = Message::default().message(
                    1,
                    Message::default().text(1, format!("{}-{volume}", template.name)),
                );
                Message::default()
                    .text(1, volume)
                    .message(2, Message::default().message(19, source))
            })
            .each(2, &template.containers, |it| container(it, &token_volume))
            .text(3, "Always")
            .number(4, 30)
            .text(6, "ClusterFirst")
            .text(8, &template.name)
            .text(9, &template.name)
            .text(10, &node)
            .message(
                14,
                Message::default()
                    .number(2, 1000)
                    .number(3, 1)
                    .number(5, 2000),
            )
            .text(19, "default-scheduler")
            .each(22, ["not-ready", "unreachable"], |taint| {
                Message::default()
                    .text(1, format!("node.kubernetes.io/{taint}"))
                    .text(2, "Exists")
                    .text(4, "NoExecute")
                    .number(5, 300)
            })
            .number(25, 0)
            .number(30, 1)
            .text(31, "PreemptLowerPriority");
        let pod = Message::default()
            .message(1, meta)
            .message(2, spec)
            .message(3, status);
        let key = format!("/registry/pods/{}/{name}", template.namespace);
        (key, storage_envelope("v1", "Pod", pod))
    }

    /// Returns the key and value of a node's Kubernetes Lease object after `version` heartbeats.
    /// The object is small and updated often.
    pub(crate) fn heartbeat(self, node: u64, version: u64) -> (String, Vec<u8>) {
        let mut random = self.random(2, node);
        let name = node_name(node);
        let meta = Message::default()
            .text(1, &name)
            .text(3, "kube-node-lease")
            .text(5, uuid(&mut random))
            .message(8, time(EPOCH_SECONDS))
            .message(13, owner_reference("Node", &name, &uuid(&mut random)));
        let spec = Message::default().text(1, &name).number(2, 40).message(
            4,
            time(EPOCH_SECONDS + version * 10).number(2, random.random_range(0..1_000_000) * 1000),
        );
        let lease = Message::default().message(1, meta).message(2, spec);
        let key = format!("/registry/leases/kube-node-lease/{name}");
        (
            key,
            storage_envelope("coordination.k8s.io/v1", "Lease", lease),
        )
    }

    /// Returns the key and value of a Kubernetes Event object about a pod.
    pub(crate) fn event(self, number: u64) -> (String, Vec<u8>) {
        let mut random = self.random(3, number);
        let template = self.template(number % 997);
        let pod = format!(
            "{}-{}-{}",
            template.name,
            template.hash,
            name_suffix(&mut random, 5)
        );
        let name = format!("{pod}.{:016x}", random.random::<u64>());
        let at = EPOCH_SECONDS + number;
        let fields = r#"{"f:count":{},"f:firstTimestamp":{},"f:involvedObject":{},"f:lastTimestamp":{},"f:message":{},"f:reason":{},"f:reportingComponent":{},"f:source":{"f:component":{},"f:host":{}},"f:type":{}}"#;
        let meta = Message::default()
            .text(1, &name)
            .text(3, &template.namespace)
            .text(5, uuid(&mut random))
            .message(8, time(at))
            .message(17, managed_fields_entry("kubelet", at, "", fields));
        let about = Message::default()
            .text(1, "Pod")
            .text(2, &template.namespace)
            .text(3, &pod)
            .text(4, uuid(&mut random))
            .text(5, "v1")
            .text(6, random.random_range(100_000..9_000_000_u32).to_string())
            .text(
                7,
                format!("spec.containers{{{}}}", template.containers[0].name),
            );
        let container = &template.containers[0];
        let event = Message::default()
            .message(1, meta)
            .message(2, about)
            .text(3, "Pulled")
            .text(
                4,
                format!(
                    "Container image \"{}\" already present on machine",
                    container.image
                ),
            )
            .message(
                5,
                Message::default()
                    .text(1, "kubelet")
                    .text(2, node_name(number % 5000)),
            )
            .message(6, time(at))
            .message(7, time(at))
            .number(8, 1)
            .text(9, "Normal");
        let key = format!("/registry/events/{}/{name}", template.namespace);
        (key, storage_envelope("v1", "Event", event))
    }

    fn random(self, kind: u64, number: u64) -> SmallRng {
        // Hash the inputs with a multiply and xorshift, so that adjacent numbers yield unrelated
        // seeds.
        let mixed = (self.seed ^ kind << 56 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        SmallRng::seed_from_u64(mixed ^ mixed >> 29)
    }

    fn template(self, number: u64) -> Template {
        let mut random = self.random(4, number);
        let word = |random: &mut SmallRng| WORDS[random.random_range(0..WORDS.len())];
        let name = format!("{}-{}", word(&mut random), word(&mut random));
        let namespace = format!("team-{}", word(&mut random));
        let hash = name_suffix(&mut random, 10);
        let containers = [
            (name.clone(), 34),
            ("istio-proxy".to_owned(), 22),
            ("log-shipper".to_owned(), 8),
        ]
        .map(|(name, variables)| {
            let variable = |random: &mut SmallRng| {
                let (one, other) = (word(random), word(random));
                let value = match random.random_range(0..4) {
                    0 => random.random_range(1..100_000_u32).to_string(),
                    1 => format!("http://{one}-{other}.{namespace}.svc.cluster.local:8080/{other}"),
                    2 => format!("{one}.{other}"),
                    _ => hex(random, 16),
                };
                (
                    format!("{}_{}", one.to_uppercase(), other.to_uppercase()),
                    value,
                )
            };
            let env = (0..variables).map(|_| variable(&mut random)).collect();
            Container {
                image: format!(
                    "registry.example.com/{namespace}/{name}:v1.{}.{}",
                    random.random_range(0..40),
                    random.random_range(0..20)
                ),
                digest: hex(&mut random, 32),
                port: random.random_range(3000..10_000),
                env,
                mounts: vec![
                    ("config".into(), format!("/etc/{name}")),
                    ("scratch".into(), "/var/run/scratch".into()),
                ],
                name,
            }
        });
        let labels = [
            ("app.kubernetes.io/name", name.clone()),
            ("app.kubernetes.io/instance", format!("{name}-production")),
            ("app.kubernetes.io/managed-by", "Helm".to_owned()),
            (
                "app.kubernetes.io/version",
                format!("1.{}.0", random.random_range(0..40)),
            ),
            ("pod-template-hash", hash.clone()),
            ("security.istio.io/tlsMode", "istio".to_owned()),
            ("topology.kubernetes.io/region", "eu-central-1".to_owned()),
        ];
        let annotations = [
            ("checksum/config", hex(&mut random, 32)),
            ("prometheus.io/scrape", "true".to_owned()),
            ("prometheus.io/port", "15020".to_owned()),
            ("sidecar.istio.io/status", r#"{"initContainers":["istio-init"],"containers":["istio-proxy"],"volumes":["workload-socket","credential-socket","istio-envoy","istio-data"],"imagePullSecrets":null,"revision":"default"}"#.to_owned()),
        ];
        let to_owned = |pair: (&str, String)| (pair.0.to_owned(), pair.1);
        Template {
            owner: uuid(&mut random),
            containers: containers.into(),
            labels: labels.map(to_owned).into(),
            annotations: annotations.map(to_owned).into(),
            name,
            namespace,
            hash,
        }
    }

    fn status(
        self,
        template: &Template,
        number: u64,
        version: u64,
        created: u64,
        address: &str,
        random: &mut SmallRng,
    ) -> Message {
        let started = created + 4;
        // Pod updates alternate between a readiness change and a container restart.
        let restarts = version / 2;
        let node = number / PODS_PER_NODE;
        let host = format!("192.168.{}.{}", node / 256 % 256, node % 256);
        let ids: Vec<String> = template
            .containers
            .iter()
            .map(|_| hex(random, 32))
            .collect();
        let statuses =
            template
                .containers
                .iter()
                .zip(ids)
                .enumerate()
                .map(|(index, (container, id))| {
                    let restarts = if index == 0 { restarts } else { 0 };
                    let id = if restarts == 0 {
                        id
                    } else {
                        hex(&mut self.random(5 + restarts, number), 32)
                    };
                    let running = Message::default().message(1, time(started + restarts * 122));
                    Message::default()
                        .text(1, &container.name)
                        .message(2, Message::default().message(2, running))
                        .message(3, Message::default())
                        .number(4, 1)
                        .number(5, restarts)
                        .text(6, &container.image)
                        .text(
                            7,
                            format!("{}@sha256:{}", container.image, container.digest),
                        )
                        .text(8, format!("containerd://{id}"))
                        .number(9, 1)
                });
        Message::default()
            .text(1, "Running")
            .each(2, CONDITIONS, |condition| {
                let moves = condition == "Ready" || condition == "ContainersReady";
                Message::default()
                    .text(1, condition)
                    .text(2, "True")
                    .message(3, Message::default())
                    .message(4, time(started + if moves { version * 61 } else { 0 }))
            })
            .text(5, &host)
            .text(6, address)
            .message(7, time(created))
            .each(8, statuses, |status| status)
            .text(9, "Burstable")
            .message(12, Message::default().text(1, address))
            .message(16, Message::default().text(1, &host))
    }
}

impl Template {
    /// Returns the JSON for a pod's `managedFields` entry that lists the fields set by
    /// kube-controller-manager.
    fn spec_fields(&self) -> String {
        let mut json = String::from(r#"{"f:metadata":{"f:annotations":{".":{}"#);
        for (key, _) in &self.annotations {
            let _ = write!(json, r#","f:{key}":{{}}"#);
        }
        json += r#"},"f:generateName":{},"f:labels":{".":{}"#;
        for (key, _) in &self.labels {
            let _ = write!(json, r#","f:{key}":{{}}"#);
        }
        let _ = write!(
            json,
            r#"}},"f:ownerReferences":{{".":{{}},"k:{{\"uid\":\"{}\"}}":{{}}}}}},"f:spec":{{"f:containers":{{"#,
            self.owner
        );
        for (number, container) in self.containers.iter().enumerate() {
            let comma = if number == 0 { "" } else { "," };
            let _ = write!(
                json,
                r#"{comma}"k:{{\"name\":\"{}\"}}":{{".":{{}},"f:env":{{".":{{}}"#,
                container.name
            );
            for (name, _) in &container.env {
                let _ = write!(
                    json,
                    r#","k:{{\"name\":\"{name}\"}}":{{".":{{}},"f:name":{{}},"f:value":{{}}}}"#
                );
            }
            let _ = write!(
                json,
                r#"}},"f:image":{{}},"f:imagePullPolicy":{{}},"f:livenessProbe":{{".":{{}},"f:failureThreshold":{{}},"f:httpGet":{{".":{{}},"f:path":{{}},"f:port":{{}},"f:scheme":{{}}}},"f:periodSeconds":{{}},"f:successThreshold":{{}},"f:timeoutSeconds":{{}}}},"f:name":{{}},"f:ports":{{".":{{}},"k:{{\"containerPort\":{},\"protocol\":\"TCP\"}}":{{".":{{}},"f:containerPort":{{}},"f:name":{{}},"f:protocol":{{}}}}}},"f:resources":{{".":{{}},"f:limits":{{".":{{}},"f:memory":{{}}}},"f:requests":{{".":{{}},"f:cpu":{{}},"f:memory":{{}}}}}},"f:terminationMessagePath":{{}},"f:terminationMessagePolicy":{{}},"f:volumeMounts":{{".":{{}}"#,
                container.port
            );
            for (_, path) in &container.mounts {
                let _ = write!(
                    json,
                    r#","k:{{\"mountPath\":\"{path}\"}}":{{".":{{}},"f:mountPath":{{}},"f:name":{{}}}}"#
                );
            }
            json += "}}";
        }
        json += r#"},"f:dnsPolicy":{},"f:enableServiceLinks":{},"f:restartPolicy":{},"f:schedulerName":{},"f:securityContext":{".":{},"f:fsGroup":{},"f:runAsNonRoot":{},"f:runAsUser":{}},"f:serviceAccount":{},"f:serviceAccountName":{},"f:terminationGracePeriodSeconds":{},"f:volumes":{".":{},"k:{\"name\":\"config\"}":{".":{},"f:configMap":{".":{},"f:defaultMode":{},"f:name":{}},"f:name":{}},"k:{\"name\":\"scratch\"}":{".":{},"f:emptyDir":{},"f:name":{}}}}}"#;
        json
    }
}

fn container(container: &Container, token_volume: &str) -> Message {
    let quantity = |(resource, amount): (&str, &str)| {
        Message::default()
            .text(1, resource)
            .message(2, Message::default().text(1, amount))
    };
    let port = Message::default()
        .number(1, 0)
        .number(2, container.port)
        .text(3, "");
    let get = Message::default()
        .text(1, "/healthz/ready")
        .message(2, port)
        .text(3, "")
        .text(4, "HTTP");
    let probe = |period| {
        Message::default()
            .number(2, 0)
            .number(3, 3)
            .number(4, period)
            .number(5, 1)
            .number(6, 30)
    };
    let mounts = container
        .mounts
        .iter()
        .map(|(name, path)| (&name[..], &path[..]));
    Message::default()
        .text(1, &container.name)
        .text(2, &container.image)
        .text(5, "")
        .message(
            6,
            Message::default()
                .text(1, "http")
                .number(2, 0)
                .number(3, container.port)
                .text(4, "TCP")
                .text(5, ""),
        )
        .each(7, &container.env, |(name, value)| {
            Message::default().text(1, name).text(2, value)
        })
        .message(
            8,
            Message::default()
                .each(1, [("memory", "1Gi")], quantity)
                .each(2, [("cpu", "250m"), ("memory", "512Mi")], quantity),
        )
        .each(
            9,
            mounts.chain([(
                token_volume,
                "/var/run/secrets/kubernetes.io/serviceaccount",
            )]),
            |(name, path)| {
                Message::default()
                    .text(1, name)
                    .number(2, 1)
                    .text(3, path)
                    .text(4, "")
            },
        )
        .message(10, probe(10).message(1, Message::default().message(2, get)))
        .message(11, probe(2))
        .text(13, "/dev/termination-log")
        .text(14, "IfNotPresent")
        .text(20, "File")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_deterministic_and_updates_change_few_bytes() {
        let objects = Objects { seed: 3 };
        let (key, created) = objects.pod(70, 0);
        assert_eq!((key.clone(), created.clone()), objects.pod(70, 0));
        assert_ne!(created, Objects { seed: 4 }.pod(70, 0).1);
        assert!(
            (12_000..18_000).contains(&created.len()),
            "{}",
            created.len()
        );
        let (same_key, updated) = objects.pod(70, 5);
        assert_eq!(key, same_key);
        let changed = created.iter().zip(&updated).filter(|(a, b)| a != b);
        assert!((1..500).contains(&changed.count()) && updated.len() == created.len());
        let keys = |object: fn(Objects, u64) -> String| {
            let keys: std::collections::BTreeSet<_> =
                (0..500).map(|it| object(objects, it)).collect();
            keys.len()
        };
        assert_eq!(keys(|objects, number| objects.pod(number, 0).0), 500);
        assert_eq!(keys(|objects, number| objects.event(number).0), 500);
        assert_eq!(keys(|objects, number| objects.heartbeat(number, 1).0), 500);
    }
}
