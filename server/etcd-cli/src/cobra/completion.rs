//! The `completion` command, which generates shell completion scripts.

use std::ffi::OsStr;

use clap::Command;
use clap_complete::Shell;

use super::error_messages;
use crate::go::quote::quote;

/// The shells that etcd's tools support.
const SHELLS: [(&str, Shell); 4] = [
    ("bash", Shell::Bash),
    ("zsh", Shell::Zsh),
    ("fish", Shell::Fish),
    ("powershell", Shell::PowerShell),
];

/// Returns a binary's completion script for the shell that `arguments` names, or an error message.
pub fn script(definition: Command, arguments: &[impl AsRef<OsStr>]) -> Result<String, String> {
    let binary = definition.get_name().to_owned();
    let [name] = arguments else {
        return Err(error_messages::not_one_argument(arguments.len()));
    };
    let name = name.as_ref();
    let Some((_, shell)) = SHELLS.into_iter().find(|(known, _)| name == *known) else {
        let name = quote(name.as_encoded_bytes());
        return Err(format!(
            "invalid argument {name} for \"{binary} completion\""
        ));
    };
    let mut script = Vec::new();
    let mut command = with_value_hints(definition, shell);
    clap_complete::generate(shell, &mut command, binary, &mut script);
    Ok(String::from_utf8(script).expect("the script consists of strings"))
}

/// Adds the possible values of some arguments to the command definition, so that the shell can
/// complete them. The definition used for parsing does not list these values, because each command
/// validates them itself.
fn with_value_hints(command: Command, shell: Shell) -> Command {
    let is_completion = command.get_name() == "completion";
    let command = command.mut_args(|argument| match argument.get_long() {
        Some("write-out") => {
            argument.value_parser(["fields", "json", "protobuf", "simple", "table"])
        }
        Some("load") => argument.value_parser(["s", "m", "l", "xl"]),
        None if is_completion => argument.value_parser(SHELLS.map(|(name, _)| name)),
        // Without an empty value list, bash would suggest the literal placeholder `[ARGS]...`.
        None if shell == Shell::Bash => argument.value_parser([""; 0]),
        _ => argument,
    });
    command.mut_subcommands(|inner| with_value_hints(inner, shell))
}
