//! Runs kube-apiserver and kube-controller-manager on loopback, with Quorate as their store.
//!
//! There is no kubelet. Tests report the status of pods themselves, and run them with `Pods`.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};

use quorate_testkit::{CertificateAuthority, Member, Process, free_port};
use serde_json::{Value, json};

use crate::release::{NAME, Release, helm, items, json_file, parse, run, text};
use crate::wait_until;

struct ControlPlane {
    _processes: [Process; 2],
    store: Member,
    /// The CA's directory also holds the kubeconfig and the clients' caches.
    ca: CertificateAuthority,
}

impl ControlPlane {
    /// Overlapping tests share one control plane, and the last of them stops it.
    fn shared() -> Arc<Self> {
        static RUNNING: Mutex<Weak<ControlPlane>> = Mutex::new(Weak::new());
        let mut running = RUNNING.lock().unwrap();
        let shared = running.upgrade().unwrap_or_else(|| Arc::new(Self::start()));
        *running = Arc::downgrade(&shared);
        shared
    }

    fn start() -> Self {
        let store = Member::single().with_args(&["--unsafe-no-fsync"]).started();
        let (ca, port) = (CertificateAuthority::new(), free_port());
        ca.issue("admin", "admin", &["127.0.0.1"]);
        let server = format!("https://127.0.0.1:{port}");
        let cluster = json!({"server": server, "certificate-authority": "ca.pem"});
        let user = json!({"client-certificate": "admin.pem", "client-key": "admin.key"});
        let kubeconfig = json!({
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": user}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        });
        std::fs::write(ca.path("kubeconfig"), kubeconfig.to_string()).unwrap();
        let mut api_server = Process::spawn(command(&ca, "kube-apiserver").args([
            &format!("--etcd-servers={}", store.client_url),
            &format!("--secure-port={port}"),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--tls-cert-file=admin.pem",
            "--tls-private-key-file=admin.key",
            "--client-ca-file=ca.pem",
            "--service-account-key-file=admin.pem",
            "--service-account-signing-key-file=admin.key",
            "--service-account-issuer=test",
            "--service-cluster-ip-range=192.0.2.0/24",
        ]));
        wait_until("kube-apiserver is ready", || {
            assert!(
                api_server.exit_status().is_none(),
                "{}",
                api_server.log().text()
            );
            run(command(&ca, "kubectl").args(["get", "--raw=/readyz"])).is_ok()
        });
        let controllers = Process::spawn(command(&ca, "kube-controller-manager").args([
            "--kubeconfig=kubeconfig",
            "--secure-port=0",
            "--leader-elect=false",
            "--controllers=statefulset",
        ]));
        Self {
            _processes: [controllers, api_server],
            store,
            ca,
        }
    }
}

/// Clears the environment, so that the command cannot reach a developer's own cluster.
fn command(ca: &CertificateAuthority, binary: &str) -> Command {
    let mut command = Command::new(binary);
    command
        .current_dir(ca.path(""))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("GOGC", "400")
        .env("HOME", ca.path(""))
        .env("KUBECONFIG", ca.path("kubeconfig"));
    command
}

/// A Kubernetes namespace for one Helm release.
pub(crate) struct Namespace {
    control_plane: Arc<ControlPlane>,
    name: String,
}

impl Namespace {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let namespace = Self {
            control_plane: ControlPlane::shared(),
            name: format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed)),
        };
        namespace.kubectl(&format!("create namespace {}", namespace.name));
        namespace
    }

    /// Returns `kube-system`, which only one test may use.
    pub(crate) fn system() -> Self {
        let namespace = Self {
            control_plane: ControlPlane::shared(),
            name: "kube-system".to_owned(),
        };
        wait_until("kube-system exists", || {
            !namespace.get("namespace/kube-system").is_null()
        });
        namespace
    }

    /// Installs the chart with three members, and reports their pods as ready.
    pub(crate) fn with_three_members() -> Self {
        let namespace = Self::new();
        namespace.apply(&json!({"replicaCount": 3})).unwrap();
        (0..3).for_each(|ordinal| namespace.set_ready(ordinal, true));
        namespace
    }

    /// Installs or upgrades the release, and waits until the controller has reacted.
    pub(crate) fn apply(&self, values: &Value) -> Result<Release, String> {
        self.apply_chart(&crate::chart(), values, &[])
    }

    /// Like [`Self::apply`], with another chart or more flags. Hooks are not run.
    pub(crate) fn apply_chart(
        &self,
        chart: &Path,
        values: &Value,
        flags: &[&str],
    ) -> Result<Release, String> {
        let release = self.upgrade(chart, values, flags)?;
        wait_until("the controller has seen the StatefulSet", || {
            let set = self.get(&format!("statefulset/{NAME}"));
            set["status"]["observedGeneration"] == set["metadata"]["generation"]
        });
        Ok(release)
    }

    /// Renders an install or upgrade against the live objects, without changing them.
    pub(crate) fn dry_run(&self, values: &Value) -> Result<Release, String> {
        self.upgrade(&crate::chart(), values, &["--dry-run=server"])
    }

    fn upgrade(&self, chart: &Path, values: &Value, flags: &[&str]) -> Result<Release, String> {
        let mut command = self.command("helm");
        command.args(["upgrade", "--install", "--no-hooks", "--output=json"]);
        // Parsing the OpenAPI schema is slow, and the API server validates the objects anyway.
        command.arg("--disable-openapi-validation");
        let output = helm(command.args(flags), chart, values)?;
        let output: Value = serde_json::from_str(&output).unwrap();
        let parts = items(&output["hooks"]).iter().chain([&output]);
        let manifests: Vec<_> = parts.map(|part| text(&part["manifest"])).collect();
        Ok(Release {
            objects: parse(&manifests.join("\n---\n")),
            notes: text(&output["info"]["notes"]).to_owned(),
        })
    }

    pub(crate) fn uninstall(&self) {
        run(self.command("helm").args(["uninstall", "store"])).unwrap();
    }

    /// Runs kubectl with space-separated `arguments`, and asserts that it succeeds.
    pub(crate) fn kubectl(&self, arguments: &str) -> String {
        run(self.command("kubectl").args(arguments.split(' '))).unwrap()
    }

    /// Asserts that the API server would accept `object`.
    pub(crate) fn validate(&self, object: &Value) {
        let file = json_file(object);
        let arguments = ["create", "--dry-run=server", "--filename"];
        run(self.command("kubectl").args(arguments).arg(file.path())).unwrap();
    }

    /// Returns the object `KIND/NAME`, or null if it does not exist.
    pub(crate) fn get(&self, object: &str) -> Value {
        let output = self.kubectl(&format!("get {object} --ignore-not-found --output=json"));
        serde_json::from_str(&output).unwrap_or_default()
    }

    pub(crate) fn pod(&self, ordinal: u64) -> Value {
        self.get(&format!("pod/{NAME}-{ordinal}"))
    }

    /// Waits until the pod has been created from the latest template.
    pub(crate) fn wait_until_updated(&self, ordinal: u64) {
        let set = self.get(&format!("statefulset/{NAME}"));
        let revision = text(&set["status"]["updateRevision"]);
        wait_until(&format!("pod {ordinal} is updated"), || {
            self.pod(ordinal)["metadata"]["labels"]["controller-revision-hash"] == revision
        });
    }

    /// Reports that the pod is running, as a kubelet does.
    pub(crate) fn set_ready(&self, ordinal: u64, is_ready: bool) {
        wait_until("the pod exists", || !self.pod(ordinal).is_null());
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
        let patch = json!({"status": {"phase": "Running", "conditions": [ready]}});
        self.kubectl(&format!(
            "patch pod/{NAME}-{ordinal} --subresource=status --patch={patch}"
        ));
    }

    pub(crate) fn store_url(&self) -> &str {
        &self.control_plane.store.client_url
    }

    pub(crate) fn kubeconfig(&self) -> String {
        self.control_plane.ca.path("kubeconfig")
    }

    /// Like [`Self::command`], for a binary that has no `--namespace` flag.
    pub(crate) fn cluster_command(&self, binary: &str) -> Command {
        command(&self.control_plane.ca, binary)
    }

    pub(crate) fn command(&self, binary: &str) -> Command {
        let mut command = self.cluster_command(binary);
        command.args(["--namespace", &self.name]);
        command
    }
}
