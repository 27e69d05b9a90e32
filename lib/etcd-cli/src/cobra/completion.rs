//! Scripts that complete commands and flags in a shell, made from the tree of commands.

use super::{Command, Program};

/// The shells that there are scripts for.
pub const SHELLS: &[&str] = &["bash", "zsh", "fish", "powershell"];

impl<R> Program<R> {
    /// The script for one of [`SHELLS`].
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

    /// The words that may follow a command: its commands, or its flags.
    fn words(&self, command: &Command<R>) -> String {
        let commands = command.commands.iter().map(|inner| inner.name.to_owned());
        let flags = command.flags.iter().chain(self.global);
        let flags = flags.map(|flag| format!("--{}", flag.name));
        let all: Vec<String> = commands.chain(flags).chain(["--help".to_owned()]).collect();
        all.join(" ")
    }

    /// Each command with what leads to it.
    fn all_commands(&'static self) -> Vec<(String, &'static Command<R>)> {
        let mut found = vec![(String::new(), &self.root)];
        let mut next = 0;
        while let Some((path, command)) = found.get(next).cloned() {
            found.extend(command.commands.iter().map(|inner| {
                let path = format!("{path} {}", inner.name);
                (path.trim_start().to_owned(), inner)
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
                format!("        {path:?}) words={:?} ;;\n", self.words(command))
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
            for inner in command.commands {
                text += &format!(
                    "complete -c {name} -f -n '{condition}' -a {} -d '{}'\n",
                    inner.name, inner.about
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
            .map(|(path, command)| format!("        '{path}' {{ '{}' }}\n", self.words(command)))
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
