//! Members as processes, with etcd's classic flags, and everything that may happen to a process.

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

/// What makes a member's command line.
struct LaunchConfig<'a> {
    binary: &'a Path,
    directory: &'a Path,
    extra: &'a [String],
    /// `new` or `existing`.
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
    /// A new cluster in `directory`, not yet started. `extra` goes to every member's command line.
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

    /// Has all members run by a command from their next start on.
    pub(crate) fn set_wrapper(&mut self, command: &[String]) {
        for member in &mut self.members {
            member.process.wrap_with(command);
        }
    }

    /// Has a member serve clients by TLS, too, from its next start on. Returns where. Its certificate lies in `directory`,
    /// where it is made unless it is there: servers that are compared have the same one, since the kind of key decides what
    /// a handshake costs.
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
        // A flag that is given again counts instead of the one before.
        member.process.add_arguments([
            format!("--cert-file={}", pair.cert_file),
            format!("--key-file={}", pair.key_file),
            format!("--listen-client-urls={urls}"),
        ]);
        Ok(address)
    }

    /// One more place, of a member that has been added under this peer URL. Not yet started.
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

    /// The last place is given up, its process killed.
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

    /// The process of a member, if it runs.
    pub(crate) fn process_id(&self, number: usize) -> Option<u32> {
        self.members[number].process.id()
    }

    /// `kill -9`, and waits until the process is gone.
    pub(crate) fn kill(&mut self, number: usize) {
        self.members[number].process.kill();
    }

    /// SIGSTOP or SIGCONT.
    pub(crate) fn pause(&mut self, number: usize, pause: bool) {
        let signal = if pause { "-STOP" } else { "-CONT" };
        self.members[number].process.signal(signal);
    }

    /// A member that ended without being killed: its number and the end of its log.
    pub(crate) fn exited_member(&mut self) -> Option<(usize, String)> {
        let mut members = self.members.iter_mut().enumerate();
        members.find_map(|(number, member)| {
            member.process.exit_status()?;
            Some((number, member.process.last_lines()))
        })
    }
}

/// Ports that are free now, below those that the system gives to outgoing connections: a member that is away keeps its
/// port. They are all held until the last is found, so they differ.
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
