//! Runs a local cluster as child processes with etcd's flags, and kills, pauses or restarts its
//! members.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use quorate_net::tls::self_signed;
use rand::RngExt;

use quorate_sim_real::process::Process;
use quorate_sim_real::server::MemberFlags;

/// A cluster of real processes on this machine.
pub(crate) struct Cluster {
    members: Vec<Member>,
}

struct Member {
    name: String,
    peer_url: String,
    client_url: String,
    process: Process,
}

/// The settings from which a member's command line is built.
struct LaunchConfig<'a> {
    binary: &'a Path,
    directory: &'a Path,
    extra: &'a [String],
    /// The value of `--initial-cluster-state`: `new` or `existing`.
    state: &'a str,
}

impl Member {
    fn new(
        config: &LaunchConfig<'_>,
        name: String,
        peer_url: String,
        client_url: String,
        initial_cluster: &str,
    ) -> Self {
        let data = config.directory.join(&name);
        let member_config = MemberFlags {
            name: &name,
            data: &data,
            peer_url: &peer_url,
            client_url: &client_url,
            token: "kill-test",
        };
        let mut arguments = member_config.arguments(initial_cluster, config.state);
        arguments.extend_from_slice(config.extra);
        let log = config.directory.join(format!("{name}.log"));
        let command = vec![config.binary.to_string_lossy().into_owned()];
        Self {
            name,
            peer_url,
            client_url,
            process: Process::new(command, arguments, log),
        }
    }
}

impl Cluster {
    /// Configures a cluster in `directory` without starting it. `extra` is appended to every
    /// member's command line.
    pub(crate) fn new(
        binary: &Path,
        directory: &Path,
        size: usize,
        extra: &[String],
    ) -> Result<Self, String> {
        let ports = free_ports(size * 2)?;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let names: Vec<_> = (0..size).map(|number| format!("m{number}")).collect();
        let initial: Vec<_> = names
            .iter()
            .enumerate()
            .map(|(number, name)| format!("{name}={}", url(ports[2 * number])))
            .collect();
        let config = LaunchConfig {
            binary,
            directory,
            extra,
            state: "new",
        };
        let members = names.into_iter().zip(ports.chunks(2));
        let members = members.map(|(name, ports)| {
            let (peer, client) = (url(ports[0]), url(ports[1]));
            Member::new(&config, name, peer, client, &initial.join(","))
        });
        Ok(Self {
            members: members.collect(),
        })
    }

    /// Runs every member under a wrapper command, such as `strace`, from its next start.
    pub(crate) fn set_wrapper(&mut self, command: &[String]) {
        for member in &mut self.members {
            member.process.wrap_with(command);
        }
    }

    /// Adds a TLS client listener to a member from its next start, and returns the listener's
    /// address.
    ///
    /// The certificate is created in `directory` unless it already exists. Servers that are
    /// compared share one certificate, because the key type determines the cost of a handshake.
    pub(crate) fn add_tls(
        &mut self,
        number: usize,
        directory: &Path,
    ) -> Result<SocketAddr, String> {
        let directory = directory.join("certificate");
        let pair = self_signed::certificate(&directory, &["127.0.0.1".to_owned()], 1);
        let pair = pair.map_err(|error| error.to_string())?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let member = &mut self.members[number];
        let urls = format!("{},https://{address}", member.client_url);
        // A repeated flag overrides its earlier value.
        member.process.add_arguments([
            format!("--cert-file={}", pair.cert_file),
            format!("--key-file={}", pair.key_file),
            format!("--listen-client-urls={urls}"),
        ]);
        Ok(address)
    }

    /// Configures, without starting it, the process of a member that `MemberAdd` has registered
    /// under `peer_url`. Returns the member's index.
    pub(crate) fn add_member(
        &mut self,
        binary: &Path,
        directory: &Path,
        peer_url: &str,
        extra: &[String],
    ) -> Result<usize, String> {
        let number = self.members.len();
        let name = format!("m{number}");
        let known = self.members.iter();
        let mut initial: Vec<_> = known
            .map(|member| format!("{}={}", member.name, member.peer_url))
            .collect();
        initial.push(format!("{name}={peer_url}"));
        let config = LaunchConfig {
            binary,
            directory,
            extra,
            state: "existing",
        };
        let client_url = format!("http://127.0.0.1:{}", free_ports(1)?[0]);
        let initial = initial.join(",");
        let member = Member::new(&config, name, peer_url.to_owned(), client_url, &initial);
        self.members.push(member);
        Ok(number)
    }

    /// Kills the last member's process and removes it from the list.
    pub(crate) fn remove_last_member(&mut self) {
        self.members.pop();
    }

    pub(crate) fn size(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn client_urls(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|member| member.client_url.clone())
            .collect()
    }

    pub(crate) fn start(&mut self, number: usize) -> Result<(), String> {
        self.members[number].process.start()
    }

    /// Returns a member's process ID, if the member is running.
    pub(crate) fn process_id(&self, number: usize) -> Option<u32> {
        self.members[number].process.id()
    }

    /// Sends SIGKILL to a member and waits for it to exit.
    pub(crate) fn kill(&mut self, number: usize) {
        self.members[number].process.kill();
    }

    /// Pauses a member with SIGSTOP, or resumes it with SIGCONT.
    pub(crate) fn pause(&mut self, number: usize, pause: bool) {
        let signal = if pause { "-STOP" } else { "-CONT" };
        self.members[number].process.signal(signal);
    }

    /// Returns the index and last log lines of a member that exited without being killed, if any.
    pub(crate) fn exited_member(&mut self) -> Option<(usize, String)> {
        let mut members = self.members.iter_mut().enumerate();
        members.find_map(|(number, member)| {
            member.process.exit_status()?;
            Some((number, member.process.last_lines()))
        })
    }
}

/// Returns `count` distinct ports that are currently free.
///
/// The ports are below the kernel's ephemeral range, so an outgoing connection cannot take the port
/// of a member that is down.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>, String> {
    let mut random = rand::rng();
    let mut listeners = Vec::new();
    for _ in 0..10_000 {
        if listeners.len() == count {
            break;
        }
        let port = random.random_range(10_000..32_000u16);
        listeners.extend(TcpListener::bind(("127.0.0.1", port)));
    }
    if listeners.len() < count {
        return Err("cannot find enough free ports for the cluster".into());
    }
    listeners
        .iter()
        .map(|listener| {
            listener
                .local_addr()
                .map(|address| address.port())
                .map_err(|error| error.to_string())
        })
        .collect()
}
