//! The server under test: a local Quorate or etcd cluster whose first member receives all load.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quorate_net::client::{Client, Config};
use quorate_net::tls::self_signed;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Cluster, Member, free_address, requests};
use tempfile::TempDir;

use crate::error::Context as _;
use crate::http2::Connection;
use crate::scheduling::lower_priority;
use crate::usage;

/// The flags for servers under benchmark. They set an 8 GiB quota, and log only errors so that
/// logging does not affect the results.
pub(crate) const BENCHMARK_FLAGS: [&str; 2] =
    ["--quota-backend-bytes=8589934592", "--log-level=error"];
/// The interval between readiness checks. It is short, because it limits the precision of measured
/// restart times.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The timeout for a new member to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// A cluster in its own temporary directory. Dropping it kills the members and deletes their data.
pub(crate) struct Server {
    pub(crate) name: String,
    /// The client address of the first member, as `host:port`.
    pub(crate) address: String,
    /// The timeout for a started or resumed server to serve a read.
    pub(crate) startup_timeout: Duration,
    pub(crate) cluster: Cluster,
    flags: Vec<String>,
    // Declared after `cluster`, so that the members are killed before their data is deleted.
    directory: TempDir,
}

impl Server {
    /// Configures a cluster without starting it. Its data goes in a new directory under `parent`,
    /// which defaults to the system's temporary directory.
    pub(crate) fn new(
        name: &str,
        binary: &Path,
        parent: Option<&Path>,
        members: usize,
        flags: &[impl ToString],
    ) -> Result<Self, String> {
        let parent = parent.map_or_else(std::env::temp_dir, Path::to_path_buf);
        std::fs::create_dir_all(&parent).context(parent.display())?;
        let directory = TempDir::with_prefix_in(format!("bench-{name}-"), &parent);
        let directory = directory.context(parent.display())?;
        let flags: Vec<_> = flags.iter().map(ToString::to_string).collect();
        let cluster = Cluster::new(binary, directory.path(), members).with_args(&flags);
        Ok(Self {
            name: name.to_owned(),
            address: cluster[0].client_address(),
            startup_timeout: Duration::from_secs(120),
            cluster,
            flags,
            directory,
        })
    }

    /// Configures a single-member cluster, and names it after the file name of `binary`.
    pub(crate) fn single(
        binary: &Path,
        parent: Option<&Path>,
        flags: &[impl ToString],
    ) -> Result<Self, String> {
        let name = binary.file_name().unwrap_or_default().to_string_lossy();
        Self::new(&name, binary, parent, 1, flags)
    }

    /// Configures an additional TLS client listener on the first member, and returns the listener's
    /// address. The change takes effect when the member next starts.
    pub(crate) fn add_tls(&mut self) -> Result<SocketAddr, String> {
        let directory = self.directory().join("certificate");
        let pair = self_signed::certificate(&directory, &["127.0.0.1".to_owned()], 1);
        let pair = pair.context(directory.display())?;
        let (member, address) = (&mut self.cluster[0], free_address());
        member.args.extend([
            format!("--cert-file={}", pair.cert_file),
            format!("--key-file={}", pair.key_file),
            format!(
                "--listen-client-urls={},https://{address}",
                member.client_url
            ),
        ]);
        address.parse().context(&address)
    }

    /// Starts all members and waits until the first serves reads.
    pub(crate) fn start(&mut self) -> Result<(), String> {
        self.cluster.try_launch()?;
        self.wait_until_ready()
    }

    /// Waits until the first member serves a linearizable read. Fails if any member exits.
    pub(crate) fn wait_until_ready(&mut self) -> Result<(), String> {
        let address = self.address.clone();
        self.poll(self.startup_timeout, POLL_INTERVAL, || {
            revision(&address, false).map(drop)
        })
    }

    /// Repeats `attempt` until it succeeds. Fails after `timeout`, or if any member exits.
    pub(crate) fn poll(
        &mut self,
        timeout: Duration,
        interval: Duration,
        attempt: impl Fn() -> Result<(), String>,
    ) -> Result<(), String> {
        let started = Instant::now();
        while let Err(error) = attempt() {
            self.cluster.check_alive().context(&self.name)?;
            if started.elapsed() > timeout {
                return Err(format!("{}: gave up after {timeout:?}: {error}", self.name));
            }
            thread::sleep(interval);
        }
        Ok(())
    }

    /// Configures a member that will join this cluster, and returns it as a separate `Server`.
    /// Register its peer URL with `MemberAdd` before starting it.
    pub(crate) fn new_joiner(&self) -> Result<Self, String> {
        let binary = &self.cluster[0].binary;
        let mut joiner = Self::new("joiner", binary, Some(self.directory()), 1, &self.flags)?;
        joiner.cluster[0].name = joiner.name.clone();
        joiner.cluster = joiner.cluster.map(|member| member.joining(&self.cluster));
        Ok(joiner)
    }

    /// Adds a learner and launches it with the additional `flags`, without waiting for it to catch
    /// up. Returns the learner and its member ID.
    pub(crate) fn start_learner(&self, flags: &[String]) -> Result<(Self, u64), String> {
        let mut joiner = self.new_joiner()?;
        joiner.cluster[0].args.extend_from_slice(flags);
        let add = pb::MemberAddRequest {
            peer_urls: vec![joiner.cluster[0].peer_url.clone()],
            is_learner: true,
        };
        let added: pb::MemberAddResponse = self.connect()?.unary("Cluster/MemberAdd", &add)?;
        // A real learner would run on another machine, so this one must not take CPU time from the
        // member being measured. Start it from a low-priority thread, whose priority it inherits.
        let start = || lower_priority().and_then(|()| joiner.cluster.try_launch());
        thread::scope(|scope| scope.spawn(start).join()).expect("the thread does not panic")?;
        Ok((joiner, added.member.unwrap_or_default().id))
    }

    pub(crate) fn remove_member(&self, id: u64) -> Result<(), String> {
        let remove = pb::MemberRemoveRequest { id };
        let response = self.connect()?.unary("Cluster/MemberRemove", &remove);
        response.map(|_: pb::MemberRemoveResponse| ())
    }

    /// Waits until the first member, which may be a learner, has applied revision `target`.
    pub(crate) fn wait_for_revision(&mut self, target: i64) -> Result<(), String> {
        let address = self.address.clone();
        self.poll(CATCH_UP_TIMEOUT, 10 * POLL_INTERVAL, || {
            // Learners serve only serializable reads.
            match revision(&address, true)? {
                reached if reached >= target => Ok(()),
                reached => Err(format!("at revision {reached} of {target}")),
            }
        })
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Connects to the first member with this crate's minimal HTTP/2 client, which uses very little
    /// CPU.
    pub(crate) fn connect(&self) -> Result<Connection, String> {
        Connection::open(&self.address, true)
    }

    /// Returns a client of the first member, without a timeout on calls.
    pub(crate) fn client(&self) -> Result<Client, String> {
        let config = Config {
            endpoints: vec![self.address.parse().context(&self.name)?],
            call_timeout: None,
            ..Config::default()
        };
        Client::new(config).context(&self.name)
    }

    /// Returns the current revision, using a linearizable read.
    pub(crate) fn revision(&self) -> Result<i64, String> {
        revision(&self.address, false)
    }

    /// Returns the process ID of the first member, which must have been started.
    pub(crate) fn pid(&self) -> u32 {
        self.cluster[0]
            .process_id()
            .expect("the server was started")
    }

    /// Returns the total CPU time of all members, in seconds.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        let processes = self.cluster.iter().filter_map(Member::process_id);
        processes.map(usage::cpu_seconds).sum()
    }
}

pub(crate) fn revision(address: &str, serializable: bool) -> Result<i64, String> {
    let get = pb::RangeRequest {
        serializable,
        ..requests::get("probe")
    };
    let response: pb::RangeResponse = Connection::open(address, true)?.unary("KV/Range", &get)?;
    Ok(response.header.unwrap_or_default().revision)
}
