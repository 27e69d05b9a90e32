//! The `completion` command, which generates shell completion scripts.

use std::ffi::OsString;

use clap::Args;
use clap_complete::Shell;
use quorate_etcd_cli::cobra::error_messages;

use crate::cobra::NAME;
use crate::failure::Failure;

/// The shells that etcdctl supports.
const SHELLS: [(&str, Shell); 4] = [
    ("bash", Shell::Bash),
    ("zsh", Shell::Zsh),
    ("fish", Shell::Fish),
    ("powershell", Shell::PowerShell),
];

/// Arguments of `completion`.
#[derive(Debug, Args)]
pub(crate) struct Completion {
    /// bash, zsh, fish or powershell
    args: Vec<OsString>,
}

impl Completion {
    /// Prints the completion script for the requested shell.
    pub(super) fn run(self, definition: clap::Command) -> Result<(), Failure> {
        let [name] = &self.args[..] else {
            let message = error_messages::not_one_argument(self.args.len());
            return Err(Failure::general(message));
        };
        let Some((_, shell)) = SHELLS.iter().find(|(known, _)| name == known) else {
            let command = format!("{NAME} completion");
            let message = error_messages::bad_argument(&name.to_string_lossy(), &command);
            return Err(Failure::general(message));
        };
        let mut script = Vec::new();
        let mut command = with_value_hints(definition, *shell);
        clap_complete::generate(*shell, &mut command, NAME, &mut script);
        crate::output::write(&script)
    }
}

/// Adds the possible values of some arguments to the command definition, so that the shell can
/// complete them. The definition used for parsing does not list these values, because each command
/// validates them itself.
fn with_value_hints(command: clap::Command, shell: Shell) -> clap::Command {
    let is_completion = command.get_name() == "completion";
    let command = command.mut_args(|argument| match argument.get_id().as_str() {
        "write_out" => argument.value_parser(["fields", "json", "protobuf", "simple", "table"]),
        "load" => argument.value_parser(["s", "m", "l", "xl"]),
        "args" if is_completion => argument.value_parser(SHELLS.map(|(name, _)| name)),
        // Without an empty value list, bash would suggest the literal placeholder `[ARGS]...`.
        _ if shell == Shell::Bash && argument.is_positional() => argument.value_parser([""; 0]),
        _ => argument,
    });
    command.mut_subcommands(|inner| with_value_hints(inner, shell))
}
