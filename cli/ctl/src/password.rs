//! Reads passwords from the terminal or from stdin.

use std::io::BufRead;

use crate::failure::Failure;

/// Reads a new password for `user`: prompts twice on the terminal if `interactive`, and otherwise
/// takes the first word of stdin.
pub(crate) fn read_new(user: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        let mut line = String::new();
        std::io::stdin().lock().read_line(&mut line)?;
        // PowerShell starts piped text with a byte-order mark.
        return Ok(line
            .trim_start_matches('\u{feff}')
            .split_whitespace()
            .next()
            .unwrap_or_default()
            .to_string());
    }
    let password =
        read_from_terminal(&format!("Password of {user}: ")).map_err(Failure::arguments)?;
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    let again = read_from_terminal(&format!("Type password of {user} again for confirmation: "));
    if again.map_err(Failure::arguments)? != password {
        return Err(Failure::arguments("given passwords are different"));
    }
    Ok(password)
}

/// Prompts for the password of the user given with `--user`.
pub(crate) fn prompt_for_login() -> Result<String, Failure> {
    read_from_terminal("Password: ").map_err(Failure::general)
}

fn read_from_terminal(prompt: &str) -> Result<String, String> {
    rpassword::prompt_password(prompt).map_err(|error| format!("failed to ask password: {error}"))
}
