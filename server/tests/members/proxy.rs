//! Runs `quorate gateway` or `quorate grpc-proxy` for a test.

use std::process::Command;

use quorate_testkit::{Process, free_address, quorate, requests};
use tonic::transport::Channel;

/// A running proxy, which is killed on drop.
pub(crate) struct Proxy {
    /// The `host:port` that the proxy listens on.
    pub(crate) address: String,
    pub(crate) process: Process,
}

impl Proxy {
    /// Runs `quorate <kind> start` with `flags` on a free port, and waits until it is ready.
    pub(crate) fn start(kind: &str, flags: &[&str]) -> Self {
        Self::start_with(Command::new(quorate()), kind, flags)
    }

    /// Like [`Self::start`], but takes the `command` that runs the `quorate` binary, for example
    /// through a shell wrapper.
    pub(crate) fn start_with(mut command: Command, kind: &str, flags: &[&str]) -> Self {
        let address = free_address();
        command.args([kind, "start", "--listen-addr", &address]);
        let process = Process::spawn(command.args(flags));
        process.wait_for_log(match kind {
            "gateway" => "ready to proxy client requests",
            _ => "started gRPC proxy",
        });
        Self { address, process }
    }

    /// Returns a new gRPC connection to the proxy.
    pub(crate) fn channel(&self) -> Channel {
        requests::channel(&self.address)
    }
}
