//! Starts a cluster for the `kubernetes` benchmark, and measures its CPU and memory use.

use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;

use super::requests;
use crate::cluster::Cluster;
use crate::http2::{Connection, EventKind};
use crate::usage as process;

/// The timeout for a started or resumed server to serve a read.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Quorate or etcd cluster.
pub(super) struct Server {
    pub(super) name: &'static str,
    /// The client address of the first member, which receives all load.
    pub(super) address: String,
    cluster: Cluster,
}

impl Server {
    /// Starts the members, each under the `wrapper` command, and waits until the first serves
    /// reads.
    pub(super) fn start(
        name: &'static str,
        binary: &Path,
        directory: &Path,
        members: usize,
        wrapper: &[String],
    ) -> Result<Self, String> {
        let directory = directory.join(name);
        std::fs::create_dir_all(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let flags = ["--quota-backend-bytes=8589934592", "--log-level=error"].map(String::from);
        let mut cluster = Cluster::new(binary, &directory, members, &flags)?;
        cluster.set_wrapper(wrapper);
        for number in 0..members {
            cluster.start(number)?;
        }
        let url = cluster.client_urls()[0].clone();
        let mut server = Self {
            name,
            address: url.trim_start_matches("http://").to_owned(),
            cluster,
        };
        server.wait_until_ready()?;
        Ok(server)
    }

    fn wait_until_ready(&mut self) -> Result<(), String> {
        let started = Instant::now();
        while let Err(error) = self.revision() {
            if let Some((_, log)) = self.cluster.exited_member() {
                return Err(self.fail(&format!("the server exited:\n{log}")));
            }
            if started.elapsed() > STARTUP_TIMEOUT {
                return Err(format!(
                    "{error} (gave up after {} s)",
                    STARTUP_TIMEOUT.as_secs()
                ));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Pauses all members, so their background work does not disturb the other server's round, or
    /// resumes them.
    pub(super) fn pause(&mut self, pause: bool) -> Result<(), String> {
        for number in 0..self.cluster.size() {
            self.cluster.pause(number, pause);
        }
        match pause {
            true => Ok(()),
            false => self.wait_until_ready(),
        }
    }

    pub(super) fn fail(&self, error: &dyn Display) -> String {
        format!("{}: {error}", self.name)
    }

    pub(super) fn connect(&self) -> Result<Connection, String> {
        Connection::open(&self.address, true).map_err(|error| self.fail(&error))
    }

    /// Returns the current revision, using a linearizable read.
    pub(super) fn revision(&self) -> Result<i64, String> {
        let get = requests::get(&Bytes::from_static(b"/registry/"), 0);
        let mut connection = self.connect()?;
        let response: pb::RangeResponse = unary(&mut connection, requests::RANGE, &get)?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Returns the total CPU time of all members, in seconds.
    pub(super) fn cpu_seconds(&self) -> f64 {
        self.processes().map(process::cpu_seconds).sum()
    }

    /// Returns the resident set size of the first member.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.first_process()
            .map_or(0, |id| process::resident_bytes(id).0)
    }

    /// Resets the first member's peak resident set size.
    pub(super) fn reset_peak(&self) {
        if let Some(process) = self.first_process() {
            process::reset_peak(process);
        }
    }

    /// Returns the first member's peak resident set size since [`Server::reset_peak`].
    pub(super) fn peak_bytes(&self) -> u64 {
        self.first_process().map_or(0, process::peak_bytes)
    }

    fn first_process(&self) -> Option<u32> {
        self.cluster.process_id(0)
    }

    fn processes(&self) -> impl Iterator<Item = u32> {
        (0..self.cluster.size()).filter_map(|number| self.cluster.process_id(number))
    }
}

/// Sends one request and waits for its response. The connection must have no other calls in flight.
pub(super) fn unary<Response: Message + Default>(
    connection: &mut Connection,
    path: &str,
    request: &impl Message,
) -> Result<Response, String> {
    let method = connection.method(path, &[]);
    let stream = connection.call(&method, |out| encode(request, out));
    let mut events = Vec::new();
    let mut response = None;
    loop {
        let polled = connection.exchange(None, &mut events);
        polled.map_err(|error| format!("{path}: {error}"))?;
        for event in events.drain(..).filter(|event| event.stream == stream) {
            match event.kind {
                EventKind::Message(message) => response = Some(decode(message)?),
                EventKind::End => {
                    return response.ok_or_else(|| format!("{path}: the request was rejected"));
                }
            }
        }
    }
}

pub(super) fn encode(request: &impl Message, out: &mut Vec<u8>) {
    request
        .encode(out)
        .expect("encoding into a Vec cannot fail");
}

pub(super) fn decode<Response: Message + Default>(message: Bytes) -> Result<Response, String> {
    Response::decode(message).map_err(|error| error.to_string())
}
