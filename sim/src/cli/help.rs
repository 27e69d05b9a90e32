//! Arranges `--help` so that the commands that a user needs come first.

use clap::Command;

/// The heading of the options for work on the simulator or on Quorate itself.
pub(super) const MAINTAINERS: &str = "Options for maintainers";

/// The commands with which a user tests a deployment or a program.
const MAIN_COMMANDS: [&str; 4] = ["run", "explain", "debug", "chaos"];

/// Lists the subcommands under two headings, which clap cannot do by itself.
pub(super) fn with_two_lists(command: Command) -> Command {
    let visible = || command.get_subcommands().filter(|it| !it.is_hide_set());
    let width = visible().map(|it| it.get_name().len()).max().unwrap_or(0);
    let line = |it: &Command| {
        let about = it.get_about().map(ToString::to_string).unwrap_or_default();
        format!("  {:width$}  {about}\n", it.get_name())
    };
    let main = MAIN_COMMANDS
        .iter()
        .filter_map(|name| command.find_subcommand(name));
    let others = visible().filter(|it| !MAIN_COMMANDS.contains(&it.get_name()));
    let (main, others) = (
        String::from_iter(main.map(line)),
        String::from_iter(others.map(line)),
    );
    let template = format!(
        "{{about}}\n\nUsage: {{usage}}\n\nCommands:\n{main}\nFurther commands:\n{others}\n{{all-args}}{{after-help}}"
    );
    // The template lists the subcommands, so `all-args` must not.
    let command = command.mut_subcommands(|it| it.hide(true));
    command
        .help_template(template)
        .override_usage("quorate-sim [COMMAND] [OPTIONS] [ARGUMENTS]")
}
