//! The entry point of the `quorate` binary: parses the arguments and runs a member or a proxy.

mod foreground;

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use quorate_daemon::log::{flush, print_last_message};
use quorate_daemon::signals::install as install_signal_handlers;

use crate::config::{self, Config, ConfigRejection, NotRunnable};
use crate::embed::{Error, ErrorKind};
use crate::host::allocator;
use crate::lifecycle::start_error::StartError;
use crate::telemetry::log::{self, lines};
use crate::{disk, proxy};

/// The exit code for an invalid command line.
const USAGE_EXIT_CODE: u8 = 2;

const CANNOT_START: &str = "cannot start";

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
    if let Err(error) = install_signal_handlers() {
        print_last_message(format!("cannot install signal handlers: {error}\n"));
        return ExitCode::FAILURE;
    }
    if let Some(position) = std::env::args_os()
        .skip(1)
        .position(|it| it.to_str().is_none())
    {
        return report_not_utf8(&format!("argument {}", position + 1));
    }
    let arguments: Vec<String> = std::env::args_os()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    if let Some(code) = proxy::run(&arguments) {
        return code;
    }
    // Raise the limit on open files first, because configuration validation fails if that limit is
    // too low.
    quorate_daemon::open_files::raise_limit();
    let environment = match config::decode_variables(std::env::vars_os()) {
        Ok(environment) => environment,
        Err(name) => return report_not_utf8(&name),
    };
    let loaded = config::load(&arguments[1..], &environment);
    let arguments = config::secrets::redact_arguments(&arguments);
    match loaded {
        Err(NotRunnable::Print(text)) => {
            let text = reorder_version_for_etcd(text, &arguments[0]);
            // Ignore write errors: a reader such as `head` may close the pipe early.
            let _ = std::io::stdout().write_all(text.as_bytes());
            ExitCode::SUCCESS
        }
        Err(NotRunnable::Misused(text)) => {
            print_last_message(text);
            ExitCode::from(USAGE_EXIT_CODE)
        }
        Err(NotRunnable::Refused(rejection)) => report_invalid_config(&rejection, &arguments),
        Ok(config) => serve(config, &arguments),
    }
}

/// Rejects a setting whose lossy conversion would name another directory or key. The value is not
/// printed, because it may be a password.
fn report_not_utf8(setting: &str) -> ExitCode {
    print_last_message(format!(
        "{setting} is not UTF-8; if it is a path, pass a symbolic link with a UTF-8 name\n"
    ));
    ExitCode::FAILURE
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

fn serve(config: Config, arguments: &[String]) -> ExitCode {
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
    if let Err(error) = disk::sigbus::install_handler() {
        lines::fatal(CANNOT_START, &error);
        return ExitCode::FAILURE;
    }
    match foreground::serve(config, arguments) {
        Ok((member, outcome)) => {
            // Exiting releases everything, without waiting for a thread on a broken disk.
            std::mem::forget(member);
            outcome.map_or_else(|error| report(&error), |()| ExitCode::SUCCESS)
        }
        Err(error) => {
            lines::fatal(CANNOT_START, &StartError::System(error));
            ExitCode::FAILURE
        }
    }
}

fn report(error: &Error) -> ExitCode {
    let message = match error.kind() {
        ErrorKind::Removed => return ExitCode::SUCCESS,
        _ if error.is_at_start => CANNOT_START,
        ErrorKind::DiskFull | ErrorKind::Wal => lines::WAL_FAILED,
        ErrorKind::Damaged => "exiting because this member's data is damaged",
        _ => "exiting after a fatal error",
    };
    lines::fatal(message, error);
    ExitCode::FAILURE
}
