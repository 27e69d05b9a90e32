//! Reads passwords from the terminal, stdin or the environment, which the process list does not
//! show.

use std::env::{self, VarError};
use std::io::{self, BufRead, IsTerminal as _};
use std::os::fd::AsFd as _;

use crate::failure::Failure;

/// The environment variable with the password for `auth init`.
pub(crate) const ROOT_VARIABLE: &str = "ETCDCTL_ROOT_PASSWORD";

/// Returns the password for `auth init`: `flag` or [`ROOT_VARIABLE`] if one is set, and otherwise
/// the response to a prompt, or the first line of stdin if that is not a terminal.
pub(crate) fn read_for_root(flag: &str) -> Result<String, Failure> {
    let variable = match env::var(ROOT_VARIABLE) {
        Ok(value) => value,
        Err(VarError::NotPresent) => String::new(),
        Err(VarError::NotUnicode(_)) => {
            let message = format!("{ROOT_VARIABLE} is not valid UTF-8");
            return Err(Failure::arguments(message));
        }
    };
    let password = match (flag, variable.as_str()) {
        ("", "") if io::stdin().is_terminal() => read_new("root", true)?,
        // Keep the whole line, as a login does, and not only its first word.
        ("", "") => trim_line(&read_line()?.unwrap_or_default()),
        (password, "") | ("", password) => password.to_owned(),
        _ => {
            let message = format!("both --root-password and {ROOT_VARIABLE} are set; unset one");
            return Err(Failure::arguments(message));
        }
    };
    if password.is_empty() {
        return Err(Failure::arguments(format!(
            "the root password is empty; pass it on stdin or in {ROOT_VARIABLE}"
        )));
    }
    Ok(password)
}

/// Reads a new password for `user`: prompts twice if `interactive`, and otherwise
/// takes the first word of stdin.
pub(crate) fn read_new(user: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        let line = read_line()?.unwrap_or_default();
        return Ok(trim_line(&line)
            .split_whitespace()
            .next()
            .unwrap_or_default()
            .to_string());
    }
    let password = prompt(&format!("Password of {user}: ")).map_err(Failure::arguments)?;
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    let again = prompt(&format!("Type password of {user} again for confirmation: "));
    if again.map_err(Failure::arguments)? != password {
        return Err(Failure::arguments("given passwords are different"));
    }
    Ok(password)
}

/// Prompts for the password of the user given with `--user`.
pub(crate) fn prompt_for_login() -> Result<String, Failure> {
    prompt("Password: ").map_err(Failure::general)
}

/// Reads a password without echo from a terminal, or else from the next line of stdin.
fn prompt(text: &str) -> Result<String, String> {
    let failed = |error| format!("failed to ask password: {error}");
    if !io::stdin().is_terminal()
        && let Some(line) = read_line().map_err(failed)?
    {
        // etcdctl prints this too, so scripts expect the extra line.
        // If stdout is closed, the command's own output reports that.
        let _ = crate::output::write(format!("{text}\n"));
        return Ok(trim_line(&line));
    }
    rpassword::prompt_password(text).map_err(failed)
}

fn trim_line(line: &str) -> String {
    // PowerShell starts piped text with a byte-order mark.
    line.trim_start_matches('\u{feff}').trim().to_owned()
}

/// Returns the next line of stdin, or `None` at its end. Reads nothing beyond that line, because
/// the rest may be another password or the input of `txn`.
fn read_line() -> io::Result<Option<String>> {
    let stdin = std::fs::File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut line = String::new();
    let bytes = io::BufReader::with_capacity(1, stdin).read_line(&mut line)?;
    Ok((bytes > 0).then_some(line))
}
