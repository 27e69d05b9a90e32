//! Tests the image's tags with the real `kubeadm upgrade`, whose dry run skips etcd.
//!
//! kubeadm checks the health of the control plane's store and rewrites the static pod manifest. The
//! pod does not run here; `server/tests/members/consumers` starts members with its flags.

#[path = "../../../src/tag.rs"]
mod tag;

use std::fs;
use std::process::Command;

use quorate_testkit::{Process, assert_contains, quorate};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::tag::etcd_tag;
use super::Namespace;
use crate::release::{json_file, parse, run};
use crate::wait_until;

/// kubeadm takes the node's name from the client certificate.
const NODE: &str = "admin";
/// kubeadm rejects a loopback address. It only writes this one to files.
const ADDRESS: &str = "192.0.2.1";
const CRI_SOCKET: &str = "unix:///etc/unused.sock";
const REPOSITORY: &str = "registry.example/quorate";
const SKIPPED: &str = "Skipping etcd upgrade";

#[test]
#[ignore = "needs kubeadm and user namespaces: run ci/all.sh chart"]
fn kubeadm_upgrades_from_etcd_through_successive_releases_and_never_back() {
    let output = run(Command::new(quorate()).arg("--version")).unwrap();
    let (_, rest) = output.split_once("etcd Version: ").unwrap();
    let etcd_version = rest.lines().next().unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let next_major = env!("CARGO_PKG_VERSION_MAJOR").parse::<u32>().unwrap() + 1;

    let etcd = format!("{etcd_version}-0");
    let node = Node::init(&etcd);
    let original = node.container();
    assert_contains(&node.upgrade(version), SKIPPED);
    assert_eq!(node.container(), original);

    // The later releases would be out of order if they were compared as text.
    let later = ["9.9", "9.10", "10.0"].map(|rest| format!("{next_major}.{rest}"));
    let versions = [version]
        .into_iter()
        .chain(later.iter().map(String::as_str));
    let tags: Vec<_> = versions
        .map(|it| etcd_tag(etcd_version, it).unwrap())
        .collect();
    let mut expected = original;
    for tag in &tags {
        let output = node.upgrade(tag);
        expected["image"] = format!("{REPOSITORY}/etcd:{tag}").into();
        assert_eq!(node.container(), expected, "{output}");
    }
    for older in [&tags[0], &etcd] {
        assert_contains(&node.upgrade(older), SKIPPED);
        assert_eq!(node.container(), expected);
    }
}

/// A control plane node as kubeadm sees it: files in `/etc` and objects in `kube-system`.
struct Node {
    live: Namespace,
    etc: TempDir,
    /// Without an explicit version, kubeadm looks up the latest one on the internet.
    kubernetes_version: String,
}

impl Node {
    fn init(tag: &str) -> Self {
        let version = run(Command::new("kubeadm").args(["version", "--output=short"])).unwrap();
        let node = Self {
            live: Namespace::system(),
            etc: TempDir::new().unwrap(),
            kubernetes_version: version.trim().to_owned(),
        };
        let init = json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": ADDRESS},
            "nodeRegistration": {"name": NODE, "criSocket": CRI_SOCKET},
        });
        let etc = node.etc.path();
        let config = format!("{init}\n---\n{}", node.cluster_config(tag));
        fs::write(etc.join("kubeadm.yaml"), config).unwrap();
        for phase in ["certs all", "control-plane all", "etcd local"] {
            let arguments = format!("init phase {phase} --config=/etc/kubeadm.yaml");
            run(&mut node.kubeadm(&arguments)).unwrap();
        }
        fs::copy(node.live.kubeconfig(), etc.join("kubernetes/kubelet.conf")).unwrap();
        node.register();
        node
    }

    /// Creates the node, its configuration and its mirror pods.
    fn register(&self) {
        let annotations = json!({"kubeadm.alpha.kubernetes.io/cri-socket": CRI_SOCKET});
        let metadata = json!({"name": NODE, "annotations": annotations});
        self.apply(&json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
        let kubelet =
            json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"});
        self.set_config("kubelet-config", "kubelet", &kubelet);
        for component in [
            "etcd",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
        ] {
            let mut pod = self.manifest(component).unwrap();
            pod["metadata"]["name"] = format!("{component}-{NODE}").into();
            pod["spec"]["nodeName"] = NODE.into();
            let annotations = &mut pod["metadata"]["annotations"];
            annotations["kubernetes.io/config.mirror"] = "mirror".into();
            annotations["kubeadm.kubernetes.io/etcd.advertise-client-urls"] =
                self.live.store_url().into();
            self.apply(&pod);
        }
        let running = json!({"status": {"phase": "Running"}});
        self.live.kubectl(&format!(
            "patch pod/etcd-{NODE} --subresource=status --patch={running}"
        ));
    }

    /// Follows the steps in `docs/guides/kubeadm.md`, and returns kubeadm's output.
    fn upgrade(&self, tag: &str) -> String {
        self.set_config(
            "kubeadm-config",
            "ClusterConfiguration",
            &self.cluster_config(tag),
        );
        let before = self.manifest("etcd").unwrap();
        let mut command = self.kubeadm("upgrade node phase control-plane");
        command.args(["--certificate-renewal=false", "--kubeconfig"]);
        let mut kubeadm = Process::spawn(command.arg(self.live.kubeconfig()));
        wait_until("kubeadm exits or replaces the manifest", || {
            kubeadm.exit_status().is_some() || self.manifest("etcd").is_some_and(|it| it != before)
        });
        // A kubelet reports a restarted static pod by changing this hash.
        let hash = format!("kubernetes.io/config.hash={tag}");
        self.live
            .kubectl(&format!("annotate --overwrite pod/etcd-{NODE} {hash}"));
        let (status, output) = kubeadm.wait_exit();
        assert!(status.success(), "{output}");
        output
    }

    fn cluster_config(&self, tag: &str) -> Value {
        let etcd = json!({"imageRepository": REPOSITORY, "imageTag": tag, "dataDir": "/etc/data"});
        json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self.kubernetes_version,
            "encryptionAlgorithm": "ECDSA-P256",
            "etcd": {"local": etcd},
        })
    }

    fn set_config(&self, name: &str, key: &str, config: &Value) {
        self.apply(&json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name},
            "data": {key: config.to_string()},
        }));
    }

    fn apply(&self, object: &Value) {
        let file = json_file(object);
        let mut command = self.live.command("kubectl");
        command.args(["apply", "--server-side", "--validate=false", "--filename"]);
        run(command.arg(file.path())).unwrap();
    }

    fn container(&self) -> Value {
        self.manifest("etcd").unwrap()["spec"]["containers"][0].take()
    }

    /// Returns `None` while kubeadm replaces the file.
    fn manifest(&self, component: &str) -> Option<Value> {
        let path = format!("kubernetes/manifests/{component}.yaml");
        parse(&fs::read_to_string(self.etc.path().join(path)).ok()?).pop()
    }

    /// kubeadm's paths are fixed, so it gets a private `/etc`. Its `PATH` has `cp`, for the backup
    /// of the data directory, but not the host's `systemctl`.
    fn kubeadm(&self, arguments: &str) -> Command {
        let script = r#"ln -sf "$(command -v cp)" "$(command -v kubeadm)" "$0"
            mount --no-mtab --bind "$0" /etc
            PATH=/etc exec /etc/kubeadm "$@""#;
        let mut command = self.live.cluster_command("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-ec", script]);
        command.arg(self.etc.path()).args(arguments.split(' '));
        command
    }
}
