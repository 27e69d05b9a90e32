//! The entry point of the `quorate` binary: parses the arguments and runs a member or a proxy.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use quorate_core::repair::{REMEDY, is_damage_report};
use quorate_daemon::log::{flush, print_last_message};

use crate::config::{self, ConfigRejection, Outcome};
use crate::log::{self, lines};
use crate::{allocator, disk, proxy, restart, run};

/// The exit code for an invalid command line.
const USAGE_EXIT_CODE: u8 = 2;

/// Runs `quorate` with this process's arguments and environment. A panic on any thread aborts the
/// process.
#[must_use]
pub fn main() -> ExitCode {
    allocator::log_failures();
    // Abort on any panic, because a member with a dead thread would still look alive.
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
    if let Some(code) = proxy::run(&arguments) {
        return code;
    }
    // Raise the limit on open files first, because configuration validation fails if that limit is
    // too low.
    quorate_daemon::open_files::raise_limit();
    let environment: Vec<_> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    match config::parse(&arguments[1..], &environment) {
        Outcome::Print(text) => {
            let text = reorder_version_for_etcd(text, &arguments[0]);
            // Ignore write errors: a reader such as `head` may close the pipe early.
            let _ = std::io::stdout().write_all(text.as_bytes());
            ExitCode::SUCCESS
        }
        Outcome::Misused(text) => {
            print_last_message(text);
            ExitCode::from(USAGE_EXIT_CODE)
        }
        Outcome::Refused(rejection) => report_invalid_config(&rejection, &arguments),
        Outcome::Run(config) => serve(&config, &arguments),
    }
}

/// Moves Quorate's own version line to the end if the binary was invoked as `etcd`. Scripts parse
/// the first line of `etcd --version` as the etcd version.
fn reorder_version_for_etcd(text: String, binary: &str) -> String {
    let is_etcd = Path::new(binary).file_name() == Some("etcd".as_ref());
    match text.split_once('\n') {
        Some((first_line, rest)) if is_etcd && first_line.starts_with("quorate Version: ") => {
            format!("{rest}{first_line}\n")
        }
        _ => text,
    }
}

fn report_invalid_config(rejection: &ConfigRejection, arguments: &[String]) -> ExitCode {
    // Ignore a failure to initialize logging, so that it does not hide the configuration error.
    let _ = log::init(&config::LogConfig::default());
    lines::refused(rejection, arguments);
    ExitCode::FAILURE
}

fn serve(config: &config::Config, arguments: &[String]) -> ExitCode {
    if let Err(error) = log::init(&config.log) {
        let notices = config.notices.clone();
        return report_invalid_config(
            &ConfigRejection {
                error,
                shadowed_variable: None,
                notices,
            },
            arguments,
        );
    }
    let restarts = config.repair().auto_rejoin.then(restart::enable);
    if let Err(error) = disk::sigbus::install_handler().and(restarts.unwrap_or(Ok(()))) {
        lines::fatal("cannot start", &error);
        return ExitCode::FAILURE;
    }
    lines::running(arguments);
    lines::notices(&config.notices);
    match run::run(config, arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(run::StartError::Stopped(report)) if is_damage_report(&report) => {
            restart::exit_or_restart(&report)
        }
        Err(run::StartError::Bootstrap(error)) if error.is_damage() => {
            let report = error.to_string();
            let report = report.trim_end_matches(REMEDY).trim_end_matches(". ");
            let directory = config.data_dir.display();
            lines::fatal(
                "cannot start",
                &format_args!("data directory {directory}: {report}. {REMEDY}"),
            );
            ExitCode::FAILURE
        }
        Err(error) => {
            let message = match error {
                run::StartError::Stopped(_) => "exiting after a fatal error",
                _ => "cannot start",
            };
            lines::fatal(message, &error);
            ExitCode::FAILURE
        }
    }
}
