//! Generates shell completion scripts from the command tree.

use super::{CliSpec, Command};

/// The shells for which a completion script can be generated.
pub const SHELLS: &[&str] = &["bash", "zsh", "fish", "powershell"];

impl<R> CliSpec<R> {
    /// Returns the completion script for `shell`, which must be one of [`SHELLS`].
    pub fn completion(&'static self, shell: &str) -> String {
        let name = self.root.name;
        match shell {
            "bash" => self.bash(),
            "zsh" => format!(
                "#compdef {name}\n\nautoload -U +X bashcompinit && bashcompinit\n{}",
                self.bash()
            ),
            "fish" => self.fish(),
            _ => self.powershell(),
        }
    }

    /// Returns the completion candidates after `command`: its subcommands and flags, separated by
    /// spaces.
    fn candidates(&self, command: &Command<R>) -> String {
        let commands = command
            .subcommands
            .iter()
            .map(|subcommand| subcommand.name.to_owned());
        let flags = command.flags.iter().chain(self.global);
        let flags = flags.map(|flag| format!("--{}", flag.name));
        let all: Vec<String> = commands.chain(flags).chain(["--help".to_owned()]).collect();
        all.join(" ")
    }

    /// Returns every command in the tree, each with its space-separated path from the root.
    fn all_commands(&'static self) -> Vec<(String, &'static Command<R>)> {
        let mut found = vec![(String::new(), &self.root)];
        let mut next = 0;
        while let Some((path, command)) = found.get(next).cloned() {
            found.extend(command.subcommands.iter().map(|subcommand| {
                let path = format!("{path} {}", subcommand.name);
                (path.trim_start().to_owned(), subcommand)
            }));
            next += 1;
        }
        found
    }

    fn bash(&'static self) -> String {
        let name = self.root.name;
        let cases: String = self
            .all_commands()
            .iter()
            .map(|(path, command)| {
                format!(
                    "        {path:?}) words={:?} ;;\n",
                    self.candidates(command)
                )
            })
            .collect();
        format!(
            r#"# bash completion for {name}

_{name}() {{
    local current="${{COMP_WORDS[COMP_CWORD]}}" path="" words="" word
    for word in "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"; do
        case "$word" in -*) ;; *) path="${{path:+$path }}$word" ;; esac
    done
    case "$path" in
{cases}    esac
    COMPREPLY=($(compgen -W "$words" -- "$current"))
    [ -n "$COMPREPLY" ] || COMPREPLY=($(compgen -f -- "$current"))
}}

complete -F _{name} {name}
"#
        )
    }

    fn fish(&'static self) -> String {
        let name = self.root.name;
        let mut text = format!("# fish completion for {name}\n\n");
        for (path, command) in self.all_commands() {
            let condition = if path.is_empty() {
                "__fish_use_subcommand".to_owned()
            } else {
                let seen: Vec<String> = path
                    .split(' ')
                    .map(|word| format!("__fish_seen_subcommand_from {word}"))
                    .collect();
                seen.join("; and ")
            };
            for subcommand in command.subcommands {
                text += &format!(
                    "complete -c {name} -f -n '{condition}' -a {} -d '{}'\n",
                    subcommand.name, subcommand.about
                );
            }
            for flag in command.flags {
                text += &format!("complete -c {name} -n '{condition}' -l {}\n", flag.name);
            }
        }
        for flag in self.global {
            text += &format!("complete -c {name} -l {}\n", flag.name);
        }
        text
    }

    fn powershell(&'static self) -> String {
        let name = self.root.name;
        let cases: String = self
            .all_commands()
            .iter()
            .map(|(path, command)| {
                format!("        '{path}' {{ '{}' }}\n", self.candidates(command))
            })
            .collect();
        format!(
            r#"# powershell completion for {name}

Register-ArgumentCompleter -Native -CommandName {name} -ScriptBlock {{
    param($current, $line, $position)
    $path = ($line.CommandElements | Select-Object -Skip 1 | ForEach-Object {{ $_.ToString() }} |
        Where-Object {{ -not $_.StartsWith('-') -and $_ -ne $current }}) -join ' '
    $words = switch ($path) {{
{cases}    }}
    ($words -split ' ') | Where-Object {{ $_ -like "$current*" }}
}}
"#
        )
    }
}
