//! The program `quorate`: arguments in, a running member or an exit code out.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use quorate_daemon::log::{flush, print_last_message};

use crate::config::{self, Outcome, Refusal};
use crate::log::{self, lines};
use crate::{allocator, disk, proxy, run};

/// The exit code of a misused command line.
const MISUSED: u8 = 2;

/// Runs the program with this process's arguments and environment. A panic on any thread ends the process.
#[must_use]
pub fn main() -> ExitCode {
    allocator::log_failures();
    // A thread that has panicked leaves a member that only looks alive: the whole process ends instead.
    std::panic::set_hook(Box::new(|panic| {
        lines::fatal("panic", panic);
        let backtrace = std::backtrace::Backtrace::force_capture();
        print_last_message(format!("{panic}\n{backtrace}\n"));
        std::process::abort();
    }));
    let code = dispatch();
    flush();
    code
}

fn dispatch() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    if let Some(ended) = proxy::run(&arguments) {
        return ended;
    }
    // Before the configuration is checked, which rejects a limit that is too low.
    quorate_daemon::open_files::raise_limit();
    let environment: Vec<_> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    match config::parse(&arguments[1..], &environment) {
        Outcome::Print(text) => {
            let text = named(text, &arguments[0]);
            // A reader that closes the pipe, as `head` does, has read enough.
            let _ = std::io::stdout().write_all(text.as_bytes());
            ExitCode::SUCCESS
        }
        Outcome::Misused(text) => {
            print_last_message(text);
            ExitCode::from(MISUSED)
        }
        Outcome::Refused(refusal) => refuse(&refusal, &arguments),
        Outcome::Run(config) => serve(&config, &arguments),
    }
}

/// Scripts take the first line of `etcd --version` for the version of etcd.
fn named(text: String, program: &str) -> String {
    let is_etcd = Path::new(program).file_name() == Some("etcd".as_ref());
    match text.split_once('\n') {
        Some((own, rest)) if is_etcd && own.starts_with("quorate Version: ") => {
            format!("{rest}{own}\n")
        }
        _ => text,
    }
}

fn refuse(refusal: &Refusal, arguments: &[String]) -> ExitCode {
    // A log that cannot be had is no reason to hide the other one.
    let _ = log::init(&config::LogConfig::default());
    lines::refused(refusal, arguments);
    ExitCode::FAILURE
}

fn serve(config: &config::Config, arguments: &[String]) -> ExitCode {
    if let Err(error) = log::init(&config.log) {
        let notices = config.notices.clone();
        return refuse(
            &Refusal {
                error,
                shadowed_variable: None,
                notices,
            },
            arguments,
        );
    }
    disk::unreadable::report_at_fault();
    lines::running(arguments);
    lines::notices(&config.notices);
    match run::run(config, arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let what = match error {
                run::StartError::Stopped(_) => "exiting after a fatal error",
                _ => "cannot start",
            };
            lines::fatal(what, &error);
            ExitCode::FAILURE
        }
    }
}
