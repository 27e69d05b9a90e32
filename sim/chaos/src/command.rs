//! Runs the program under test in its own process group, and captures its output.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::time::timeout;

use crate::reaper::Reaper;

/// Only the end of the output is kept.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The time between SIGTERM and SIGKILL.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to read on after the exit. A process that left the group can keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub(crate) struct Program {
    /// The program's name and arguments.
    pub(crate) words: Vec<OsString>,
    pub(crate) time_limit: Duration,
    /// Whether reaching `time_limit` is the expected end of the run.
    pub(crate) is_service: bool,
    pub(crate) shows_output: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Status(i32),
    Signal(i32),
    TimedOut,
    /// A service was stopped as planned.
    Stopped,
}

impl Program {
    /// Runs the program, and returns how it ended and its output. Calls `on_end` before the program
    /// is asked to stop, or once it has exited.
    pub(crate) async fn run(
        &self,
        reaper: &Arc<Reaper>,
        variables: &[(&str, String)],
        on_end: impl FnOnce(),
    ) -> Result<(Exit, String), String> {
        let name = self.words[0].display();
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => format!("cannot run {name}: command not found"),
            _ => format!("cannot run {name}: {error}"),
        };
        let (reader, writer) = io::pipe().map_err(failed)?;
        let mut reader = pipe::Receiver::from_owned_fd(reader.into()).map_err(failed)?;
        let mut child = {
            let mut command = self.command(variables);
            command.stdout(writer.try_clone().map_err(failed)?);
            command.stderr(writer).spawn().map_err(failed)?
        };
        let group = reaper.adopt(child.id().expect("the child has not been awaited"));
        let mut output = VecDeque::new();
        let waiting = async {
            let status = timeout(self.time_limit, child.wait()).await;
            on_end();
            if status.is_err() {
                group.signal(Signal::TERM);
                let _ = timeout(TERMINATION_TIMEOUT, child.wait()).await;
            }
            drop(group);
            let _ = child.wait().await;
            status.ok().transpose()
        };
        let reading = async {
            self.read(&mut reader, &mut output).await;
            std::future::pending().await
        };
        let status = tokio::select! {
            status = waiting => status.map_err(failed)?,
            never = reading => never,
        };
        let _ = timeout(DRAIN_TIMEOUT, self.read(&mut reader, &mut output)).await;
        let exit = match status {
            None if self.is_service => Exit::Stopped,
            None => Exit::TimedOut,
            Some(status) => match status.code() {
                Some(code) => Exit::Status(code),
                None => Exit::Signal(status.signal().unwrap_or(0)),
            },
        };
        let output = String::from_utf8_lossy(output.make_contiguous());
        Ok((exit, output.into_owned()))
    }

    fn command(&self, variables: &[(&str, String)]) -> tokio::process::Command {
        let endpoints = variables.iter().find(|(name, _)| *name == "ETCD_ENDPOINTS");
        let endpoints = endpoints.map_or("", |(_, value)| value);
        let arguments = self.words[1..].iter().map(|it| substitute(it, endpoints));
        let arguments: Vec<_> = arguments.collect();
        let mut command = tokio::process::Command::new(&self.words[0]);
        // Inherited settings belong to some other cluster.
        for suffix in ["USERNAME", "USER", "PASSWORD", "CACERT", "CERT", "KEY"] {
            command.env_remove(format!("ETCD_{suffix}"));
            command.env_remove(format!("ETCDCTL_{suffix}"));
        }
        command.envs(variables.iter().cloned());
        if arguments != self.words[1..] {
            // etcdctl rejects a setting that has both a flag and a variable.
            command.env_remove("ETCDCTL_ENDPOINTS");
        }
        command
            .args(arguments)
            .stdin(Stdio::null())
            .process_group(0);
        command
    }

    async fn read(&self, reader: &mut pipe::Receiver, output: &mut VecDeque<u8>) {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            if self.shows_output {
                let _ = io::stderr().write_all(&buffer[..length]);
            }
            output.extend(&buffer[..length]);
            output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
        }
    }
}

fn substitute(argument: &OsStr, endpoints: &str) -> OsString {
    let Some(text) = argument.to_str() else {
        return argument.to_owned();
    };
    let first = endpoints.split(',').next().unwrap_or_default();
    let text = text.replace("{endpoints}", endpoints);
    text.replace("{endpoint}", first).into()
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
        }
    }
}
