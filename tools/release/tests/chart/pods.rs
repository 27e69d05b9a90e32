//! Runs the containers of a rendered Helm release as local processes, in place of a kubelet.
//!
//! Only addresses and paths are changed: pod addresses become loopback ports, and volumes become
//! temporary directories. Secrets hold test keys, and a certificate from a private CA.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_testkit::{CertificateAuthority, Process, TIMEOUT, free_port, quorate};
use rcgen::KeyPair;
use serde_json::Value;
use tempfile::TempDir;

use crate::release::{Release, items, text};

/// The root password that the tests use when the chart refers to an existing Kubernetes Secret
/// instead of creating one.
const EXISTING_PASSWORD: &str = "-$(it's: odd)";

/// The content of the Secret that `backup.encryption.existingSecret` names.
const BACKUP_KEY: &str =
    "AGE-SECRET-KEY-1YHPK8NGCZ5PW8YKG8NK523ENDHX9S5VAPMFHJM065ERVH6JHRU5Q5ZJ3GM";

/// The first pod's mount of the peer certificate.
const PEER_FILES: &str = "0/etc/quorate/peer";

pub(crate) struct Pods {
    members: BTreeMap<u64, Process>,
    /// Maps `(pod ordinal, container port)` to the loopback port that replaces it.
    ports: BTreeMap<(u64, u64), u16>,
    directory: TempDir,
    /// The Helm values, merged with the chart's defaults. They determine the file names in mounted
    /// Secrets.
    values: Value,
    ca: CertificateAuthority,
}

impl Pods {
    pub(crate) fn new(values: &Value) -> Self {
        let ca = CertificateAuthority::new();
        ca.issue("pod", "pod", &["127.0.0.1"]);
        Self {
            members: BTreeMap::new(),
            ports: BTreeMap::new(),
            directory: TempDir::new().unwrap(),
            values: crate::merged(&crate::defaults(), values),
            ca,
        }
    }

    /// Replaces all pods with those of `release`, and waits until they are ready.
    pub(crate) fn start(&mut self, release: &Release) {
        self.members.clear();
        let replicas = release.object("StatefulSet")["spec"]["replicas"].as_u64();
        let ordinals = 0..replicas.unwrap();
        let pod = release.pod("StatefulSet");
        let container = &pod["containers"][0];
        for ordinal in ordinals.clone() {
            self.assign_ports(container, ordinal);
        }
        for ordinal in ordinals.clone() {
            let mut command = self.command(release, pod, ordinal, &arguments(container));
            self.members.insert(ordinal, Process::spawn(&mut command));
        }
        for ordinal in ordinals {
            self.wait_until_ready(container, ordinal);
        }
    }

    /// Replaces one pod with that of `release`, and waits until it is ready.
    pub(crate) fn restart(&mut self, release: &Release, ordinal: u64) {
        self.replace(release, ordinal);
        self.wait_until_ready(&release.pod("StatefulSet")["containers"][0], ordinal);
    }

    /// Like [`Self::restart`], but does not wait.
    pub(crate) fn replace(&mut self, release: &Release, ordinal: u64) {
        if let Some(member) = self.members.remove(&ordinal) {
            member.terminate();
        }
        let pod = release.pod("StatefulSet");
        let container = &pod["containers"][0];
        self.assign_ports(container, ordinal);
        let mut command = self.command(release, pod, ordinal, &arguments(container));
        self.members.insert(ordinal, Process::spawn(&mut command));
    }

    fn assign_ports(&mut self, container: &Value, ordinal: u64) {
        for port in items(&container["ports"]) {
            let port = port["containerPort"].as_u64().unwrap();
            assert!(
                (1..=65535).contains(&port),
                "Kubernetes rejects port {port}"
            );
            self.ports.entry((ordinal, port)).or_insert_with(free_port);
        }
    }

    /// Kills a pod and deletes its data.
    pub(crate) fn lose_volume(&mut self, ordinal: u64) {
        self.members.remove(&ordinal);
        fs::remove_dir_all(self.directory.path().join(ordinal.to_string())).unwrap();
    }

    /// Issues a certificate that does not name the pods. Call this before [`Self::start`].
    pub(crate) fn certify_only_the_service(&self) {
        self.ca.issue("pod", "pod", &["localhost"]);
    }

    /// Gives the job a CA that did not issue the members' certificate.
    pub(crate) fn replace_client_ca(&self) {
        let mounted = self.directory.path().join("0/etc/quorate/client/ca.crt");
        fs::copy(CertificateAuthority::new().ca_file(), mounted).unwrap();
    }

    /// Gives the first pod the chart's own peer certificate. Call this before [`Self::start`].
    pub(crate) fn mount_peer_files(&self, release: &Release) {
        let directory = self.directory.path().join(PEER_FILES);
        fs::create_dir_all(&directory).unwrap();
        for (name, encoded) in release.peer_files().as_object().unwrap() {
            let content = STANDARD.decode(text(encoded)).unwrap();
            fs::write(directory.join(name), content).unwrap();
        }
    }

    /// Returns whether the first pod responds at its advertised peer URL, with a valid certificate.
    pub(crate) fn lists_members_on_peer_port(&self, release: &Release, as_peer: bool) -> bool {
        let initial_cluster = release.variable("ETCD_INITIAL_CLUSTER").unwrap();
        let (_, url) = initial_cluster.split_once('=').unwrap();
        let address = format!("::127.0.0.1:{}", self.ports[&(0, 2380)]);
        let mut curl = Command::new("curl");
        curl.current_dir(self.directory.path().join(PEER_FILES))
            .args(["--fail", "--noproxy", "*", "--cacert", "ca.crt"])
            .args(["--connect-to", &address, &format!("{url}/members")]);
        if as_peer {
            curl.args(["--cert", "tls.crt", "--key", "tls.key"]);
        }
        curl.output().unwrap().status.success()
    }

    /// Runs the chart's Kubernetes `Job` that enables auth, and asserts that it succeeds.
    pub(crate) fn run_job(&self, release: &Release) {
        let output = self.job(release).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub(crate) fn job(&self, release: &Release) -> Command {
        let pod = release.pod("Job");
        assert!(pod["initContainers"].is_null());
        self.command(release, pod, 0, &arguments(&pod["containers"][0]))
    }

    /// Runs `etcdctl` in the first pod, and returns whether it succeeds.
    pub(crate) fn etcdctl(&self, release: &Release, arguments: &str) -> bool {
        let prefix = "etcdctl --endpoints=http://127.0.0.1:2379 --dial-timeout=60s";
        let command_line: Vec<_> = prefix.split(' ').chain(arguments.split(' ')).collect();
        let output = self.exec(release, &command_line).output();
        output.unwrap().status.success()
    }

    /// Returns the command that the instructions in `NOTES.txt` run in the first pod.
    ///
    /// A shell runs the instructions with a stub `kubectl`, which prints the command that was
    /// passed to `kubectl exec`, and saves its input.
    pub(crate) fn notes_command(&self, release: &Release) -> Command {
        let kubectl = r#"kubectl() {
            case "$*" in
                get*) echo "$SECRET" ;;
                *--stdin*) printf '%s\n' "$@" && cat >"$INPUT" ;;
                *) printf '%s\n' "$@" ;;
            esac
        }"#;
        let input = self.directory.path().join("input");
        fs::write(&input, "").unwrap();
        let commands = release.notes.lines().filter(|line| line.starts_with("  "));
        let script: Vec<_> = [kubectl].into_iter().chain(commands).collect();
        let output = Command::new("sh")
            .args(["-ec", &script.join("\n")])
            .env("SECRET", STANDARD.encode(root_password(release)))
            .env("INPUT", &input)
            .output();
        let stdout = String::from_utf8(output.unwrap().stdout).unwrap();
        let arguments: Vec<_> = stdout.lines().skip_while(|word| *word != "--").collect();
        let mut command = self.exec(release, &arguments[1..]);
        command.stdin(fs::File::open(input).unwrap());
        command
    }

    /// Prepares a command in the first pod, like `kubectl exec`.
    fn exec(&self, release: &Release, arguments: &[&str]) -> Command {
        self.command(release, release.pod("StatefulSet"), 0, arguments)
    }

    fn command(&self, release: &Release, pod: &Value, ordinal: u64, arguments: &[&str]) -> Command {
        let container = &pod["containers"][0];
        let root = self.directory.path().join(ordinal.to_string());
        let mounts = self.mount(pod, &root);
        let set = release.object("StatefulSet");
        let mut variables = BTreeMap::new();
        for variable in items(&container["env"]) {
            let source = &variable["valueFrom"];
            let value = if source["fieldRef"]["fieldPath"] == "metadata.name" {
                format!("{}-{ordinal}", text(&set["metadata"]["name"]))
            } else if source["secretKeyRef"].is_object() {
                text(&source["secretKeyRef"]["name"]);
                text(&source["secretKeyRef"]["key"]);
                root_password(release)
            } else {
                expand(text(&variable["value"]), &variables)
            };
            variables.insert(text(&variable["name"]), value);
        }
        let localize = |value: &str| {
            let value = self.localize_addresses(set, ordinal, value);
            mounts.iter().fold(value, |value, mount| {
                value.replace(&format!("{mount}/"), &format!("{}{mount}/", root.display()))
            })
        };
        let server = quorate();
        let mut command = Command::new(match arguments[0].trim_start_matches("/usr/local/bin/") {
            "etcd" => server,
            "etcdctl" => server.with_file_name("quoratectl"),
            other => panic!("the image has no binary {other}"),
        });
        let arguments = arguments[1..].iter();
        command
            .args(arguments.map(|argument| localize(&expand(argument, &variables))))
            .env_clear()
            // Every new cluster hashes its root password, which is slow in a debug build.
            .env("ETCD_BCRYPT_COST", "4")
            .envs(
                variables
                    .iter()
                    .map(|(name, value)| (name, localize(value))),
            );
        command
    }

    fn localize_addresses(&self, set: &Value, ordinal: u64, value: &str) -> String {
        let name = text(&set["metadata"]["name"]);
        let service = text(&set["spec"]["serviceName"]);
        let namespace = text(&set["metadata"]["namespace"]);
        let domain = text(&self.values["clusterDomain"]);
        // Append a comma, so that every URL in the list ends with one. The patterns below include
        // that comma, which keeps port 1 from matching the start of port 123.
        let mut value = format!("{value},");
        for (&(pod, port), local) in &self.ports {
            let mut hosts = vec![format!("{name}-{pod}.{service}.{namespace}.svc.{domain}")];
            if pod == ordinal {
                hosts.extend(["0.0.0.0", "127.0.0.1"].map(str::to_owned));
            }
            for host in hosts {
                value = value.replace(&format!("//{host}:{port},"), &format!("//LOCAL:{local},"));
            }
        }
        // The client Service leads to the first pod, under a host name of its own.
        let port = &self.values["service"]["ports"]["client"];
        let target = self.values["containerPorts"]["client"].as_u64().unwrap();
        value = value.replace(
            &format!("//{name}.{namespace}.svc.{domain}:{port},"),
            &format!("//LOCAL:SERVICE:{},", self.ports[&(0, target)]),
        );
        let unknown = value.matches("://").count() - value.matches("://LOCAL:").count();
        assert_eq!(unknown, 0, "no pod listens at an address in {value}");
        value.pop();
        value
            .replace("//LOCAL:SERVICE:", "//localhost:")
            .replace("//LOCAL:", "//127.0.0.1:")
    }

    /// Creates the volumes of a pod below `root`, and returns their mount paths.
    fn mount<'a>(&self, pod: &'a Value, root: &Path) -> Vec<&'a str> {
        let mut paths = Vec::new();
        for mount in items(&pod["containers"][0]["volumeMounts"]) {
            let path = text(&mount["mountPath"]);
            let directory = root.join(&path[1..]);
            let mut volumes = items(&pod["volumes"]).iter();
            let volume = volumes.find(|volume| volume["name"] == mount["name"]);
            let secret = volume.and_then(|volume| volume.get("secret"));
            assert!(secret.is_none_or(|secret| !text(&secret["secretName"]).is_empty()));
            if !directory.exists() {
                fs::create_dir_all(&directory).unwrap();
                if secret.is_some() {
                    self.fill_secret(&directory);
                }
            }
            paths.push(path);
        }
        // The caller rewrites every path below a returned mount path so that it points into `root`.
        // Do not return `/tmp`, because the test's own temporary directory is usually inside
        // `/tmp`.
        paths.retain(|path| *path != "/tmp");
        paths
    }

    fn fill_secret(&self, directory: &Path) {
        if directory.ends_with("backup") {
            let name = text(&self.values["backup"]["encryption"]["filename"]);
            return fs::write(directory.join(name), BACKUP_KEY).unwrap();
        }
        let auth_section = directory.file_name().and_then(|name| name.to_str());
        let values = &self.values["auth"][auth_section.unwrap()];
        if let Some(method) = values["signMethod"].as_str() {
            let file = directory.join(text(&values["privateKey"]["filename"]));
            return fs::write(file, signing_key(method)).unwrap();
        }
        for (value, source) in [
            ("certFilename", "pod.pem"),
            ("certKeyFilename", "pod.key"),
            ("caFilename", "ca.pem"),
        ] {
            let name = text(&values[value]);
            if !name.is_empty() {
                fs::copy(self.ca.path(source), directory.join(name)).unwrap();
            }
        }
    }

    /// Polls the readiness endpoint as the kubelet does. Waiting for a log line would not work,
    /// because the chart's `logLevel` value may suppress that line.
    fn wait_until_ready(&mut self, container: &Value, ordinal: u64) {
        let probes = ["readinessProbe", "startupProbe"].map(|it| &container[it]["httpGet"]);
        // With a custom readiness probe, use the startup probe's port.
        let mut probe = probes.into_iter().find(|it| !it.is_null()).unwrap().clone();
        probe["path"] = "/readyz".into();
        self.wait_for_probe(container, &probe, ordinal);
    }

    /// Waits until the `httpGet` action `probe` succeeds.
    pub(crate) fn wait_for_probe(&mut self, container: &Value, probe: &Value, ordinal: u64) {
        let mut ports = items(&container["ports"]).iter();
        let port = ports.find(|port| port["name"] == probe["port"]);
        let port = port.and_then(|port| port["containerPort"].as_u64());
        let port = self.ports[&(ordinal, port.unwrap())];
        let (scheme, path) = (text(&probe["scheme"]), text(&probe["path"]));
        let url = format!("{scheme}://127.0.0.1:{port}{path}");
        let flags = ["--fail", "--insecure", "--noproxy", "*", "--max-time", "5"];
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = Command::new("curl").args(flags).arg(&url).output();
            if output.unwrap().status.success() {
                return;
            }
            let member = self.members.get_mut(&ordinal).unwrap();
            let is_running = member.exit_status().is_none();
            let is_starting = is_running && Instant::now() < deadline;
            assert!(is_starting, "{url} fails:\n{}", member.log().text());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

pub(crate) fn root_password(release: &Release) -> String {
    let is_root = |it: &&Value| it["kind"] == "Secret" && it["data"]["tls.key"].is_null();
    let secret = release.objects.iter().find(is_root);
    let data = secret.and_then(|secret| secret["data"].as_object());
    let Some(encoded) = data.and_then(|data| data.values().next()) else {
        return EXISTING_PASSWORD.to_owned();
    };
    String::from_utf8(STANDARD.decode(text(encoded)).unwrap()).unwrap()
}

/// Returns a container's command line: its `command` followed by its `args`. If both are empty,
/// returns the image's default command, `etcd`. The image has no entrypoint to prepend.
fn arguments(container: &Value) -> Vec<&str> {
    let command_line = items(&container["command"]).iter();
    let command_line: Vec<_> = command_line
        .chain(items(&container["args"]))
        .map(text)
        .collect();
    if command_line.is_empty() {
        vec!["etcd"]
    } else {
        command_line
    }
}

fn expand(value: &str, variables: &BTreeMap<&str, String>) -> String {
    let replace =
        |text: String, (name, value): (_, &String)| text.replace(&format!("$({name})"), value);
    variables.iter().fold(value.to_owned(), replace)
}

fn signing_key(method: &str) -> String {
    let algorithm = match method {
        "ES256" => &rcgen::PKCS_ECDSA_P256_SHA256,
        "ES384" => &rcgen::PKCS_ECDSA_P384_SHA384,
        "ES512" => &rcgen::PKCS_ECDSA_P521_SHA512,
        "EdDSA" => &rcgen::PKCS_ED25519,
        // An RSA key also works for HS256, which accepts any bytes as its shared secret.
        _ => &rcgen::PKCS_RSA_SHA256,
    };
    let key = KeyPair::generate_for(algorithm).unwrap();
    key.serialize_pem()
}
