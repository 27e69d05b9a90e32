//! One run: starts the cluster and its proxies, runs the program, and judges the trace.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_net::tls::{ServerTls, TlsInfo};
use quorate_sim::scenario::chaos::Kind;
use quorate_testkit::CertificateAuthority;

use crate::api::Api;
use crate::cluster::{self, Cluster};
use crate::command::{Exit, Output, Process};
use crate::injector::Injector;
use crate::outcome::{Outcome, Policy};
use crate::plan::Plan;
use crate::port::Port;
use crate::program::{Ended, Environment, Program, Variables};
use crate::proxy;
use crate::reaper::Reaper;
use crate::state::{MEMBERS, State};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long to wait for the recorder to see the last revision that the client saw.
const RECORDER_TIMEOUT: Duration = Duration::from_millis(500);

/// Everything that the runs of one invocation have in common.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) reaper: Arc<Reaper>,
    pub(crate) server: PathBuf,
    pub(crate) restore_tool: PathBuf,
    pub(crate) has_auth: bool,
    pub(crate) has_tls: bool,
    pub(crate) has_client_cert: bool,
    /// The client port of the first member, unless the kernel chooses the ports.
    pub(crate) first_port: Option<u16>,
    pub(crate) policy: Policy,
    pub(crate) is_interrupted: Arc<AtomicBool>,
}

/// The client of a run.
pub(crate) enum Client<'a> {
    Program(&'a Program),
    /// Clients outside this process. The run lasts until Ctrl-C.
    External {
        announce: &'a dyn Fn(&Variables),
        /// The path of `quoratectl`, if it should serve the web console.
        console: Option<PathBuf>,
    },
}

impl Setup {
    /// Executes one run on the current thread. All of its processes, tasks and files are gone when
    /// this returns.
    pub(crate) fn run(&self, plan: &Plan, client: &Client<'_>) -> Result<Outcome, String> {
        let mut builder = tempfile::Builder::new();
        let directory = builder.prefix("").tempdir_in(self.reaper.directory());
        let directory = directory.map_err(|error| error.to_string())?;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a run: {error}"))?;
        runtime.block_on(async {
            tokio::select! {
                outcome = self.execute(plan, client, directory.path()) => outcome,
                () = self.interrupted(), if matches!(client, Client::Program(_)) => {
                    Err("interrupted".to_owned())
                }
            }
        })
    }

    async fn interrupted(&self) {
        while !self.is_interrupted.load(Ordering::Relaxed) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs the web console until Ctrl-C. The console prints its own URL.
    async fn serve_console(&self, quoratectl: &Path, cluster: &Environment) -> Result<(), String> {
        let (words, output) = ([quoratectl.into(), "ui".into()], Output::new(true));
        let mut console = Process::spawn(&self.reaper, &words, &cluster.direct_variables, &output)?;
        tokio::select! {
            () = self.interrupted() => Ok(()),
            _ = console.wait() => Err("the console exited unexpectedly".to_owned()),
        }
    }

    async fn execute(
        &self,
        plan: &Plan,
        client: &Client<'_>,
        directory: &Path,
    ) -> Result<Outcome, String> {
        let state = State::new();
        let ca = self
            .has_tls
            .then(|| CertificateAuthority::new_in(directory));
        let environment = self.start(&state, plan, directory, ca.as_ref()).await?;
        let (injector, startup) = (&environment.injector, state.now());
        let ended = match client {
            Client::Program(program) => program.run(&environment).await?,
            Client::External { announce, console } => {
                announce(&environment.variables);
                match console {
                    Some(quoratectl) => self.serve_console(quoratectl, &environment).await?,
                    None => self.interrupted().await,
                }
                Ended {
                    exit: Exit::Stopped,
                    output: String::new(),
                    restarts: 0,
                    trace: state.snapshot(),
                }
            }
        };
        let _ = tokio::time::timeout(RECORDER_TIMEOUT, recorded(&state)).await;
        injector.cluster.check_members()?;
        let mut trace = ended.trace;
        // The recorder can lag behind the responses that the client received.
        trace.history = std::mem::take(&mut state.trace().history);
        trace.history.retain(|revision, _| *revision <= trace.head);
        for fault in &mut trace.faults {
            if fault.fault.kind == Kind::LeaseExpiry && fault.ended.is_none() {
                let error = "the run ended before a lease expired; try --max-lease-ttl";
                fault.error = Some(error.to_owned());
            }
        }
        let findings = self.policy.judge(&trace);
        Ok(Outcome {
            exit: ended.exit,
            restarts: ended.restarts,
            was_ready: injector.is_ready(),
            exercised: self.policy.exercised(&trace, &findings),
            output: ended
                .output
                .replace(&injector.cluster.password, "[password]"),
            findings,
            trace,
            startup,
        })
    }

    /// Starts the members, the proxies and the HTTP API.
    async fn start(
        &self,
        state: &Arc<State>,
        plan: &Plan,
        directory: &Path,
        ca: Option<&CertificateAuthority>,
    ) -> Result<Environment, String> {
        let scheme = if self.has_tls { "https" } else { "http" };
        let listen = |first: Option<u16>| {
            let ports =
                (0..MEMBERS as u16).map(|member| Port::open_at(first.map_or(0, |it| it + member)));
            let ports: Vec<_> = ports.collect::<Result<_, _>>()?;
            let urls: Vec<_> = ports
                .iter()
                .map(|port| format!("{scheme}://{}", port.address))
                .collect();
            Ok::<_, String>((ports, urls))
        };
        let (ports, urls) = listen(self.first_port)?;
        let (direct_ports, direct_urls) = listen(None)?;
        let api_port = Port::open()?;
        let mut variables = vec![
            ("ETCD_ENDPOINTS", urls.join(",")),
            ("ETCDCTL_ENDPOINTS", urls.join(",")),
            ("QUORATE_CHAOS_API", format!("http://{}", api_port.address)),
        ];
        let cluster = Cluster::start(state, &self.reaper, &self.server, directory, &urls).await?;
        if self.has_auth {
            cluster.enable_auth().await?;
            let (user, password) = (cluster::USER, &cluster.password);
            variables.extend([
                ("ETCD_USERNAME", user.to_owned()),
                ("ETCD_PASSWORD", password.clone()),
                ("ETCDCTL_USER", format!("{user}:{password}")),
            ]);
        }
        let tls = ca.map(|ca| self.tls(ca, &mut variables)).transpose()?;
        let tool = self.restore_tool.clone();
        let injector = Injector::new(state.clone(), cluster, tool, plan);
        for (member, port) in ports.into_iter().enumerate() {
            tokio::spawn(proxy::serve(injector.clone(), port, member, tls.clone()));
        }
        for (member, port) in direct_ports.into_iter().enumerate() {
            let socket = injector.cluster.client_socket(member);
            tokio::spawn(proxy::serve_direct(port, socket, tls.clone()));
        }
        let mut direct_variables = variables.clone();
        for (name, value) in &mut direct_variables {
            if name.ends_with("_ENDPOINTS") {
                *value = direct_urls.join(",");
            }
        }
        let api = Api {
            injector: injector.clone(),
            policy: self.policy.clone(),
            seed: plan.seed,
            has_auth: self.has_auth,
        };
        tokio::spawn(api.serve(api_port));
        Ok(Environment {
            reaper: self.reaper.clone(),
            injector,
            variables,
            direct_variables,
        })
    }

    /// Issues the certificates, and adds their paths to `variables`.
    fn tls(
        &self,
        ca: &CertificateAuthority,
        variables: &mut Variables,
    ) -> Result<ServerTls, String> {
        // jetcd expects the name `etcd` unless it is configured otherwise.
        ca.issue("server", "server", &["127.0.0.1", "localhost", "etcd"]);
        let mut info: TlsInfo = ca.identity("server");
        let mut files = vec![(["ETCD_CACERT", "ETCDCTL_CACERT"], "ca.pem")];
        if self.has_client_cert {
            ca.issue("client", cluster::USER, &[]);
            files.push((["ETCD_CERT", "ETCDCTL_CERT"], "client.pem"));
            files.push((["ETCD_KEY", "ETCDCTL_KEY"], "client.key"));
        } else {
            info.trusted_ca_file.clear();
        }
        for (names, file) in files {
            variables.extend(names.map(|name| (name, ca.path(file))));
        }
        ServerTls::new(&info).map_err(|error| error.to_string())
    }
}

/// Waits until the history contains the latest revision that any response has mentioned.
async fn recorded(state: &State) {
    let head = state.trace().head;
    while head.number > 1 && state.trace().history.range(head..).next().is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
