//! The `watch` command: prints events until the server cancels the watch, and optionally runs a
//! command for each event.
//!
//! With `-i`, each line of stdin adds a watcher (`watch ...`) or requests a progress notification
//! (`progress`). All watchers share one gRPC stream.

use std::ffi::OsString;
use std::io::BufRead;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::ExitStatusExt;

use clap::{Args, Command, FromArgMatches};
use quorate_etcd_cli::cobra::{self, error_messages};
use quorate_etcd_cli::go::quote::quote;
use quorate_net::client::{ClientError, Watches};
use quorate_proto::mvccpb::Event;
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::sync::mpsc;

use crate::failure::{Exit, Failure, NAME, describe_error, print_stderr};
use crate::globals::{CallTimeout, Context, parse_int_flag};
use crate::output::{Output, Printer};
use crate::range::prefix_range;
use crate::words::split_words;

const KEY_VARIABLE: &str = "ETCDCTL_WATCH_KEY";
const END_VARIABLE: &str = "ETCDCTL_WATCH_RANGE_END";
const BAD_COUNT: &str = "bad number of arguments";

/// Flags of `watch`, on the command line and in interactive lines.
#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// [key or prefix] [range_end]
    args: Vec<OsString>,
    /// [exec-command arg1 arg2 ...]
    #[arg(last = true)]
    exec: Vec<OsString>,
    /// Interactive mode
    #[arg(short, long)]
    interactive: bool,
    /// Watch on a prefix if prefix is set
    #[arg(long)]
    prefix: bool,
    /// Revision to start watching
    #[arg(long, default_value = "0", value_parser = parse_int_flag)]
    rev: i64,
    /// get the previous key-value pair before the event happens
    #[arg(long)]
    prev_kv: bool,
    /// get periodic watch progress notification from server
    #[arg(long)]
    progress_notify: bool,
}

/// The key and range end from `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`.
#[derive(Debug)]
struct Environment {
    key: Vec<u8>,
    range_end: Vec<u8>,
}

/// A watch request and the command, if any, to run for each of its events.
#[derive(Debug)]
struct Watcher {
    exec: Vec<OsString>,
    request: pb::WatchCreateRequest,
}

impl Watch {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let environment = Environment::read()?;
        if self.interactive {
            return interactive(context, &environment).await;
        }
        let ends_with_separator = std::env::args_os()
            .next_back()
            .is_some_and(|last| last == "--");
        let args = self.positional(ends_with_separator, &environment)?;
        let known = [KEY_VARIABLE, END_VARIABLE];
        let session = context.open_with(CallTimeout::Unlimited, &known).await?;
        let watcher = self.watcher(args).map_err(Failure::arguments)?;

        let mut watches = session.client.watches();
        watches.add(watcher.request).await;
        loop {
            let (_, response) = next_response(&mut watches).await;
            print(&session.printer, &response)?;
            run_for_events(&watcher.exec, &response).await?;
            if response.canceled {
                let message = "watch is canceled by the server";
                return Err(Failure::new(Exit::Interrupted, message));
            }
        }
    }

    /// Returns the key and optional range end, from either the arguments or the `ETCDCTL_WATCH_*`
    /// environment variables. `ends_with_separator` means that the command line ends with `--` and
    /// names no command to run, which is an error.
    fn positional(
        &self,
        ends_with_separator: bool,
        environment: &Environment,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        if ends_with_separator {
            let message = "bad number of arguments (found separator --, but no commands)";
            return Err(Failure::arguments(message));
        }
        let args: Vec<Vec<u8>> = self
            .args
            .iter()
            .map(|arg| arg.as_bytes().to_vec())
            .collect();
        if environment.key.is_empty() {
            return Ok(args);
        }
        if !args.is_empty() {
            let message = "bad number of arguments (found conflicting environment key)";
            return Err(Failure::arguments(message));
        }
        let mut args = vec![environment.key.clone()];
        if !environment.range_end.is_empty() {
            args.push(environment.range_end.clone());
        }
        Ok(args)
    }

    fn watcher(self, args: Vec<Vec<u8>>) -> Result<Watcher, &'static str> {
        let mut args = args.into_iter();
        let key = args.next().ok_or(BAD_COUNT)?;
        let range_end = match (args.next(), args.next()) {
            (Some(_), None) if self.prefix => {
                return Err("`range_end` and `--prefix` are mutually exclusive");
            }
            (Some(range_end), None) => Some(range_end),
            // Like etcdctl, use only the key if there are three or more arguments.
            _ => None,
        };
        let (key, range_end) = if self.prefix {
            prefix_range(key)
        } else {
            (key, range_end.unwrap_or_default())
        };
        let request = pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: self.rev,
            progress_notify: self.progress_notify,
            prev_kv: self.prev_kv,
            ..pb::WatchCreateRequest::default()
        };
        Ok(Watcher {
            exec: self.exec,
            request,
        })
    }
}

impl Environment {
    fn read() -> Result<Self, Failure> {
        let variable = |name| {
            std::env::var_os(name)
                .map(OsStringExt::into_vec)
                .unwrap_or_default()
        };
        let (key, range_end) = (variable(KEY_VARIABLE), variable(END_VARIABLE));
        if key.is_empty() && !range_end.is_empty() {
            let range_end = quote(&range_end);
            return Err(Failure::arguments(format!(
                "{KEY_VARIABLE} is empty but got {END_VARIABLE}={range_end}"
            )));
        }
        Ok(Self { key, range_end })
    }
}

/// Returns the next watch response, with the indexes of the watchers that it is addressed to.
/// Watchers are numbered in order of creation. If the stream fails permanently, prints the error
/// and returns a response with `canceled` set.
async fn next_response(watches: &mut Watches<'_>) -> (Vec<usize>, pb::WatchResponse) {
    match watches.next().await {
        Ok((indexes, response)) => {
            if response.canceled {
                let reason = cancel_reason(&response);
                print_stderr(format_args!("watch was canceled ({reason})"));
            }
            (indexes, response)
        }
        Err(error) => {
            let reason = describe_error(&error);
            print_stderr(format_args!("watch was canceled ({reason})"));
            let response = pb::WatchResponse {
                header: Some(pb::ResponseHeader::default()),
                canceled: true,
                ..pb::WatchResponse::default()
            };
            (Vec::new(), response)
        }
    }
}

fn cancel_reason(response: &pb::WatchResponse) -> String {
    if response.compact_revision != 0 {
        return errors::COMPACTED.to_string();
    }
    if response.cancel_reason.is_empty() {
        return errors::FUTURE_REV.to_string();
    }
    if response.cancel_reason.starts_with("rpc error: ") {
        return response.cancel_reason.clone();
    }
    describe_error(&ClientError::from(tonic::Status::failed_precondition(
        &response.cancel_reason,
    )))
}

fn print(printer: &Printer, response: &pb::WatchResponse) -> Result<(), Failure> {
    let revision = response.header.map_or(0, |header| header.revision);
    let is_progress = response.events.is_empty()
        && !response.canceled
        && !response.created
        && response.compact_revision == 0
        && revision != 0;
    if is_progress {
        crate::output::write(format!("progress notify: {revision}\n"))?;
    }
    printer.print(Output::Watch(response))
}

/// Runs the `exec` command once for each event, in order.
async fn run_for_events(exec: &[OsString], response: &pb::WatchResponse) -> Result<(), Failure> {
    let Some((program, arguments)) = exec.split_first() else {
        return Ok(());
    };
    let revision = response.header.map_or(0, |header| header.revision);
    for event in &response.events {
        let status = event_command(program, arguments, revision, event)
            .status()
            .await;
        let Some(failure) = describe_exit(program, &status) else {
            continue;
        };
        let words: Vec<String> = exec.iter().map(|word| quote(word.as_bytes())).collect();
        let message = format!("command [{}] error ({failure})\n", words.join(" "));
        return Err(Failure::raw(Exit::General, message));
    }
    Ok(())
}

/// Describes why a child process failed, using Go's `os/exec` messages. Returns `None` if it
/// succeeded.
pub(super) fn describe_exit(
    program: &OsString,
    exit_status: &std::io::Result<std::process::ExitStatus>,
) -> Option<String> {
    Some(match exit_status {
        Ok(status) if status.success() => return None,
        Ok(status) => match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit status {code}"),
            (None, signal) => format!("signal: {}", signal.unwrap_or_default()),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let program = quote(program.as_bytes());
            format!("exec: {program}: executable file not found in $PATH")
        }
        Err(error) => error.to_string(),
    })
}

fn event_command(
    program: &OsString,
    arguments: &[OsString],
    revision: i64,
    event: &Event,
) -> tokio::process::Command {
    let kv = event.kv.clone().unwrap_or_default();
    let mut command = tokio::process::Command::new(program);
    command
        .args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env(
            "ETCD_WATCH_EVENT_TYPE",
            quote(event.r#type().as_str_name().as_bytes()),
        )
        .env("ETCD_WATCH_KEY", quote(&kv.key))
        .env("ETCD_WATCH_VALUE", quote(&kv.value));
    command
}

/// Runs interactive mode: handles commands from stdin and prints events until stdin is closed.
async fn interactive(context: &Context, environment: &Environment) -> Result<(), Failure> {
    let known = [KEY_VARIABLE, END_VARIABLE];
    let session = context.open_with(CallTimeout::Unlimited, &known).await?;
    let mut watches = session.client.watches();
    let mut execs: Vec<Vec<OsString>> = Vec::new();
    let mut lines = stdin_lines();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            (indexes, response) = next_response(&mut watches), if watches.has_watchers() => {
                for index in indexes {
                    print(&session.printer, &response)?;
                    run_for_events(&execs[index], &response).await?;
                }
                continue;
            }
        };
        let Some(line) = line else {
            let message = "error reading watch request line: EOF";
            return Err(Failure::new(Exit::Input, message));
        };
        let words = split_words(&line)?;
        let line_text = String::from_utf8_lossy(&line);
        match words.first().map(Vec::as_slice) {
            None => print_stderr(format_args!(
                "Invalid command: {line_text} (watch and progress supported)"
            )),
            Some(b"watch") if words.len() < 2 && environment.key.is_empty() => {
                print_stderr(format_args!(
                    "Invalid command {line_text} (command type or key is not provided)"
                ));
            }
            Some(b"watch") => match parse_line(words, environment)? {
                Ok(watcher) => {
                    let index = watches.add(watcher.request).await;
                    assert_eq!(index, execs.len(), "watchers are numbered in order");
                    execs.push(watcher.exec);
                }
                Err(reason) => print_stderr(format_args!("Invalid command {line_text} ({reason})")),
            },
            Some(b"progress") => watches.request_progress().await,
            Some(_) => print_stderr(format_args!(
                "Invalid command {line_text} (only support watch)"
            )),
        }
    }
}

/// Parses an interactive `watch` line. An outer `Err` makes quoratectl exit, whereas an inner `Err`
/// rejects only this line.
fn parse_line(
    words: Vec<Vec<u8>>,
    environment: &Environment,
) -> Result<Result<Watcher, &'static str>, Failure> {
    let ends_with_separator = words.last().is_some_and(|word| word == b"--");
    let words = words.into_iter().map(OsString::from_vec);
    let command = cobra::adapt_flags(Watch::augment_args(Command::new("watch")));
    let parsed = command
        .try_get_matches_from(words)
        .and_then(|matches| Watch::from_arg_matches(&matches));
    let watch =
        parsed.map_err(|error| Failure::arguments(error_messages::translate(&error, NAME)))?;
    let args = watch.positional(ends_with_separator, environment)?;
    if args.is_empty() && watch.exec.is_empty() {
        return Err(Failure::arguments(BAD_COUNT));
    }
    Ok(watch.watcher(args))
}

/// Returns a channel of the newline-terminated lines of stdin. A dedicated thread reads them,
/// because stdin may be a terminal, which cannot be polled.
fn stdin_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        let mut line = Vec::new();
        while let Ok(1..) = input.read_until(b'\n', &mut line) {
            if line.pop() != Some(b'\n') || sender.blocking_send(std::mem::take(&mut line)).is_err()
            {
                return;
            }
        }
    });
    receiver
}
