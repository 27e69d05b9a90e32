//! Runs a command in its own process group, and captures its output.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::reaper::{Group, Reaper};
use crate::state::lock;

/// Only the end of the output is kept.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The time between SIGTERM and SIGKILL.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to read on after the exit. A process that left the group can keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// A running command. Dropping it kills its process group.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    group: Option<Group>,
    reader: JoinHandle<()>,
}

/// The end of the stdout and stderr of one command, across its restarts.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    bytes: Arc<Mutex<VecDeque<u8>>>,
    is_shown: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Status(i32),
    Signal(i32),
    TimedOut,
    /// A service was stopped as planned.
    Stopped,
    /// The workload command failed.
    WorkloadFailed,
    /// The check command failed or timed out.
    CheckFailed,
}

impl Process {
    pub(crate) fn spawn(
        reaper: &Arc<Reaper>,
        words: &[OsString],
        variables: &[(&str, String)],
        output: &Output,
    ) -> Result<Self, String> {
        let name = words[0].display();
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => format!("cannot run {name}: command not found"),
            _ => format!("cannot run {name}: {error}"),
        };
        let (reader, writer) = io::pipe().map_err(failed)?;
        let reader = pipe::Receiver::from_owned_fd(reader.into()).map_err(failed)?;
        let mut command = command(words, variables);
        command.stdout(writer.try_clone().map_err(failed)?);
        let child = command.stderr(writer).spawn().map_err(failed)?;
        Ok(Self {
            group: child.id().map(|id| reaper.adopt(id)),
            reader: tokio::spawn(output.clone().read(reader)),
            child,
        })
    }

    /// Waits for the exit, kills the rest of the process group, and collects the remaining output.
    pub(crate) async fn wait(&mut self) -> Exit {
        let status = self.child.wait().await.expect("the process is our child");
        if self.group.take().is_some() {
            let _ = timeout(DRAIN_TIMEOUT, &mut self.reader).await;
        }
        match status.code() {
            Some(code) => Exit::Status(code),
            None => Exit::Signal(status.signal().unwrap_or(0)),
        }
    }

    /// Sends SIGTERM unless the command has exited, and SIGKILL if that has no effect.
    pub(crate) async fn stop(mut self) {
        for signal in [Signal::TERM, Signal::KILL] {
            let Some(group) = &self.group else { return };
            group.signal(signal);
            let _ = timeout(TERMINATION_TIMEOUT, self.wait()).await;
        }
    }
}

impl Output {
    /// Creates an empty buffer. If `is_shown`, the output is also copied to stderr.
    pub(crate) fn new(is_shown: bool) -> Self {
        let bytes = Arc::default();
        Self { bytes, is_shown }
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(lock(&self.bytes).make_contiguous()).into_owned()
    }

    async fn read(self, mut reader: pipe::Receiver) {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            if self.is_shown {
                let _ = io::stderr().write_all(&buffer[..length]);
            }
            let mut bytes = lock(&self.bytes);
            bytes.extend(&buffer[..length]);
            let excess = bytes.len().saturating_sub(OUTPUT_BYTES_MAX);
            bytes.drain(..excess);
        }
    }
}

fn command(words: &[OsString], variables: &[(&str, String)]) -> Command {
    let endpoints = variables.iter().find(|(name, _)| *name == "ETCD_ENDPOINTS");
    let endpoints = endpoints.map_or("", |(_, value)| value);
    let arguments = words[1..].iter().map(|it| substitute(it, endpoints));
    let arguments: Vec<_> = arguments.collect();
    let mut command = Command::new(&words[0]);
    // Inherited settings belong to some other cluster.
    for suffix in ["USERNAME", "USER", "PASSWORD", "CACERT", "CERT", "KEY"] {
        command.env_remove(format!("ETCD_{suffix}"));
        command.env_remove(format!("ETCDCTL_{suffix}"));
    }
    command.envs(variables.iter().cloned());
    if arguments != words[1..] {
        // etcdctl rejects a setting that has both a flag and a variable.
        command.env_remove("ETCDCTL_ENDPOINTS");
    }
    command
        .args(arguments)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

fn substitute(argument: &OsStr, endpoints: &str) -> OsString {
    let Some(text) = argument.to_str() else {
        return argument.to_owned();
    };
    let first = |list: &str| list.split(',').next().unwrap_or_default().to_owned();
    let addresses = endpoints.replace("https://", "").replace("http://", "");
    let (endpoint, address) = (first(endpoints), first(&addresses));
    let (host, port) = address.split_once(':').unwrap_or_default();
    let values = [
        ("{endpoints}", endpoints),
        ("{endpoint}", &endpoint),
        ("{addresses}", &addresses),
        ("{host}", host),
        ("{port}", port),
    ];
    let replace = |part: &str| {
        values.iter().fold(part.to_owned(), |text, (name, value)| {
            text.replace(name, value)
        })
    };
    // `${port}` is a shell variable.
    let parts: Vec<_> = text.split("${").map(replace).collect();
    parts.join("${").into()
}

impl Exit {
    pub(crate) fn is_success(self) -> bool {
        matches!(self, Self::Status(0) | Self::Stopped)
    }
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Status(code) => write!(f, "exit status {code}"),
            Self::Signal(signal) => write!(f, "killed by signal {signal}"),
            Self::TimedOut => write!(f, "timed out"),
            Self::Stopped => write!(f, "stopped"),
            Self::WorkloadFailed => write!(f, "the workload failed"),
            Self::CheckFailed => write!(f, "the check failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_but_shell_variables_are_not() {
        let text = "{endpoint} {addresses} {host} {port} ${port}";
        let replaced = substitute(text.as_ref(), "https://a:1,https://b:2");
        assert_eq!(replaced, "https://a:1 a:1,b:2 a 1 ${port}");
    }
}
