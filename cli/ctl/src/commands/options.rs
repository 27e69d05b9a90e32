//! The `options` command, which lists the global flags.

use crate::failure::Failure;

pub(super) fn run(definition: &clap::Command) -> Result<(), Failure> {
    let flags = definition
        .get_arguments()
        .filter(|flag| flag.is_global_set());
    let mut help = clap::Command::new("options")
        .disable_help_flag(true)
        .help_template("The following options can be passed to any command:\n\n{options}\n")
        .args(flags.cloned());
    crate::output::write(help.render_help().to_string())
}
