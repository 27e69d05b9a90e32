//! Drives etcd's Go client through `go-client -traffic`, which executes one JSON command per line.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::rc::{Rc, Weak};

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_net::client::ClientError;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tonic::Status;

const LOG_FILE: &str = "go-client.log";

/// A process that holds all Go clients of a run.
pub(super) struct GoProcess {
    _child: Child,
    commands: Mutex<ChildStdin>,
    sent: Cell<u64>,
    /// The receiver of each open command's replies. `None` once the process has ended.
    open: RefCell<Option<BTreeMap<u64, UnboundedSender<Reply>>>>,
}

/// A reply to a command. Only `keep-alive` has several.
#[derive(Deserialize)]
pub(super) struct Reply {
    id: u64,
    pub(super) error: Option<String>,
    /// The protobuf encoding of the response, in Base64.
    #[serde(default)]
    response: String,
    is_last: bool,
}

impl GoProcess {
    /// Starts `binary`, with its log in `directory`.
    pub(super) fn spawn(binary: &Path, directory: &Path) -> Result<Rc<Self>, String> {
        let fail = |error: std::io::Error| format!("cannot run {}: {error}", binary.display());
        let mut child = Command::new(binary)
            .arg("-traffic")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(directory.join(LOG_FILE)).map_err(fail)?)
            .kill_on_drop(true)
            .spawn()
            .map_err(fail)?;
        let replies = child.stdout.take().expect("it is piped");
        let process = Rc::new(Self {
            commands: Mutex::new(child.stdin.take().expect("it is piped")),
            _child: child,
            sent: Cell::new(0),
            open: RefCell::new(Some(BTreeMap::new())),
        });
        tokio::task::spawn_local(read_replies(Rc::downgrade(&process), replies));
        Ok(process)
    }

    /// Fails if the process has ended, because its failed requests then say nothing about a cluster.
    pub(super) fn check_alive(&self) -> Result<(), String> {
        let is_alive = self.open.borrow().is_some();
        is_alive
            .then_some(())
            .ok_or(format!("the Go client has exited; see {LOG_FILE}"))
    }

    /// Sends `command`, and returns its replies.
    pub(super) async fn send(&self, mut command: Value) -> UnboundedReceiver<Reply> {
        let (id, (sender, replies)) = (self.sent.replace(self.sent.get() + 1), unbounded_channel());
        if let Some(open) = &mut *self.open.borrow_mut() {
            open.insert(id, sender);
        }
        command["id"] = id.into();
        let line = format!("{command}\n");
        // A write fails only if the process has ended, which closes `replies`.
        let _ = self.commands.lock().await.write_all(line.as_bytes()).await;
        replies
    }

    /// Sends a command that has one reply.
    pub(super) async fn call<R: prost::Message + Default>(
        &self,
        command: Value,
    ) -> Result<R, ClientError> {
        let reply = self.send(command).await.recv().await;
        let reply =
            reply.ok_or_else(|| Status::unknown(format!("it has exited; see {LOG_FILE}")))?;
        if let Some(error) = reply.error {
            return Err(Status::unknown(error).into());
        }
        let bytes = BASE64_STANDARD
            .decode(reply.response)
            .expect("the Go client sends Base64");
        Ok(R::decode(&*bytes).expect("the Go client sends the response to the request"))
    }
}

async fn read_replies(process: Weak<GoProcess>, output: ChildStdout) {
    let mut lines = BufReader::new(output).lines();
    loop {
        let line = lines.next_line().await.ok().flatten();
        let reply = line.and_then(|it| serde_json::from_str::<Reply>(&it).ok());
        let Some(process) = process.upgrade() else {
            return;
        };
        let mut open = process.open.borrow_mut();
        let (Some(reply), Some(receivers)) = (reply, &mut *open) else {
            *open = None;
            return;
        };
        let receiver = match reply.is_last {
            true => receivers.remove(&reply.id),
            false => receivers.get(&reply.id).cloned(),
        };
        // The receiver is gone once the run has stopped its renewals.
        let _ = receiver.map(|it| it.send(reply));
    }
}
