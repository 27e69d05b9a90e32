//! Renders usage texts in cobra's layout.

use std::fmt::Write as _;

use super::{CliSpec, Command, Flag, Kind};

/// The minimum width of the name column in the list of commands.
const NAME_WIDTH_MIN: usize = 11;

/// One row of a flag list: the flag with its type, and its description.
type FlagRow = (String, String);

impl<R> CliSpec<R> {
    /// Returns the usage text for the last command in `path`. `path` lists the commands from the
    /// root command down to that command.
    pub(super) fn usage(&self, path: &[&Command<R>]) -> String {
        let command = path[path.len() - 1];
        let is_root = path.len() == 1;
        let name = command_path(path);
        let mut text = if command.run.is_some() {
            format!("Usage:\n  {name}{}\n", command.usage_suffix)
        } else {
            format!("Usage:\n  {name} [command]\n")
        };
        if !command.subcommands.is_empty() {
            text += "\nAvailable Commands:\n";
            let inner = command.subcommands.iter();
            let mut entries: Vec<_> = inner.map(|inner| (inner.name, inner.about)).collect();
            if is_root {
                entries.push(("help", "Help about any command"));
            }
            entries.sort_unstable();
            let width = entries.iter().map(|(name, _)| name.len()).max();
            let width = width.unwrap_or(0).max(NAME_WIDTH_MIN);
            for (name, about) in entries {
                writeln!(text, "  {name:<width$} {about}")
                    .expect("writing to a String cannot fail");
            }
        }
        let help = format!("help for {}", command.name);
        let mut local: Vec<_> = command.flags.iter().map(flag_row).collect();
        local.push(("  -h, --help".to_owned(), help));
        let global: Vec<_> = self.global.iter().map(flag_row).collect();
        if is_root {
            local.extend(global);
            text += &flag_section("Flags", local);
        } else {
            text += &flag_section("Flags", local);
            if !global.is_empty() {
                text += &flag_section("Global Flags", global);
            }
        }
        if !command.subcommands.is_empty() {
            let hint = "for more information about a command.";
            write!(text, "\nUse \"{name} [command] --help\" {hint}\n")
                .expect("writing to a String cannot fail");
        }
        text
    }
}

/// Joins the names of the commands in `path` with spaces, such as `quorate gateway start`.
pub(super) fn command_path<R>(path: &[&Command<R>]) -> String {
    let parts: Vec<_> = path.iter().map(|command| command.name).collect();
    parts.join(" ")
}

fn flag_row(flag: &Flag) -> FlagRow {
    let left = match flag.short {
        Some(short) => format!("  -{short}, --{}", flag.name),
        None => format!("      --{}", flag.name),
    };
    let kind = match flag.kind {
        Kind::Bool => "",
        Kind::Text => " string",
        Kind::List => " strings",
        Kind::Int => " int",
        Kind::Uint => " uint",
        Kind::Uint32 => " uint32",
        Kind::Duration => " duration",
    };
    let default = match (flag.kind, flag.default) {
        (_, "" | "false" | "0" | "0s") => String::new(),
        (Kind::Text, default) => format!(" (default {default:?})"),
        (Kind::List, default) => format!(" (default [{default}])"),
        (_, default) => format!(" (default {default})"),
    };
    (format!("{left}{kind}"), format!("{}{default}", flag.usage))
}

/// Renders a titled list of flags, sorted by long name. The first six characters of a row hold the
/// shorthand, such as `-w,`, and are ignored for sorting.
fn flag_section(title: &str, mut lines: Vec<FlagRow>) -> String {
    lines.sort_by(|(left, _), (right, _)| left[6..].cmp(&right[6..]));
    let width = lines.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    let mut text = format!("\n{title}:\n");
    for (left, right) in lines {
        writeln!(text, "{left:<width$}   {right}").expect("writing to a String cannot fail");
    }
    text
}
