//! Reads passwords from the terminal or from stdin.

use std::io::{self, BufRead, IsTerminal as _};
use std::os::fd::AsFd as _;

use crate::failure::Failure;

/// Reads a new password for `user`: prompts twice if `interactive`, and otherwise
/// takes the first word of stdin.
pub(crate) fn read_new(user: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        let line = read_line()?.unwrap_or_default();
        // PowerShell starts piped text with a byte-order mark.
        return Ok(line
            .trim_start_matches('\u{feff}')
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
        return Ok(line.trim_start_matches('\u{feff}').trim().to_owned());
    }
    rpassword::prompt_password(text).map_err(failed)
}

/// Returns the next line of stdin, or `None` at its end. Reads nothing beyond that line, because
/// the rest may be another password or the input of `txn`.
fn read_line() -> io::Result<Option<String>> {
    let stdin = std::fs::File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut line = String::new();
    let bytes = io::BufReader::with_capacity(1, stdin).read_line(&mut line)?;
    Ok((bytes > 0).then_some(line))
}
