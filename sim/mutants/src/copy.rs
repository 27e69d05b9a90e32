//! One copy of the sources that holds every mutant, and the simulator made of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::find::Mutant;

/// What the simulator is made of.
const CRATES: &[&str] = &["proto", "core", "sim"];
/// What they include, besides.
const INCLUDED: &[&str] = &["look"];
/// The mutants by name, with the numbers that the simulator which was built last knows them by.
const NUMBERS: &str = "numbers.json";
/// Those that do not compile with the condition under which they change anything; `true` if not without it either.
const REFUSED: &str = "refused.json";
/// How often mutants that do not compile are taken out before it is given up.
const ATTEMPTS_MAX: usize = 12;

/// The copy, under `target/`.
pub(crate) struct Copy {
    root: PathBuf,
    pub(crate) directory: PathBuf,
}

impl Copy {
    /// The copy of a workspace.
    pub(crate) fn new(root: &Path) -> Result<Self, String> {
        let root =
            fs::canonicalize(root).map_err(|error| format!("{}: {error}", root.display()))?;
        let directory = root.join("target/mutants");
        fs::create_dir_all(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        Ok(Self { root, directory })
    }

    /// Copies what is built, without these files of the core.
    fn refresh(&self, but: &BTreeSet<PathBuf>) -> Result<(), String> {
        let Self { root, directory } = self;
        for name in CRATES.iter().chain(INCLUDED) {
            let of_core = root.join("core/src");
            let is_left = |path: &Path| {
                let file = path.strip_prefix(&of_core);
                file.is_ok_and(|file| but.contains(file))
            };
            copy_folder(&root.join(name), &directory.join(name), &is_left)?;
        }
        copy_file(&root.join("Cargo.lock"), &directory.join("Cargo.lock"))?;
        let manifest = read(&root.join("Cargo.toml"))?;
        let members = format!("members = {CRATES:?}");
        let only_these = manifest.lines().map(|line| match line.split_once(' ') {
            Some(("members", _)) => members.as_str(),
            Some(("default-members", _)) => "",
            _ => line,
        });
        let only_these = only_these.collect::<Vec<_>>().join("\n");
        write(&directory.join("Cargo.toml"), &only_these)
    }

    /// Puts the mutants in and builds the simulator. What does not compile goes: first the condition under which one
    /// changes anything, then the mutant. The next time it is not tried again.
    pub(crate) fn build(&self, mutants: &mut Vec<Mutant>) -> Result<PathBuf, String> {
        let files: BTreeSet<_> = mutants.iter().map(|mutant| mutant.file.clone()).collect();
        self.refresh(&files)?;
        let mut refused: BTreeMap<String, bool> = self.recall(REFUSED).unwrap_or_default();
        mutants.retain_mut(|mutant| {
            let known = refused.get(&mutant.name());
            mutant.differs = mutant.differs.take().filter(|_| known.is_none());
            known != Some(&true)
        });
        for _ in 0..ATTEMPTS_MAX {
            self.put_in(&files, mutants)?;
            let wrong = self.cargo(&["check", "--package", "quorate-core"])?;
            if wrong.is_empty() {
                self.cargo(&["build", "--release", "--package", "quorate-sim"])?;
                let numbers = mutants.iter().map(|it| (it.name(), it.number));
                self.remember(NUMBERS, &numbers.collect::<BTreeMap<_, _>>())?;
                self.remember(REFUSED, &refused)?;
                return Ok(self.program());
            }
            mutants.retain_mut(|mutant| {
                let is_wrong = wrong.contains(&mutant.number);
                let stays = !is_wrong || mutant.differs.take().is_some();
                if is_wrong {
                    refused.insert(mutant.name(), !stays);
                }
                stays
            });
        }
        Err("the mutated source still does not compile after dropping the mutants that caused errors".to_owned())
    }

    /// The simulator that was built last, and the mutants that it holds.
    pub(crate) fn built(&self, mutants: &mut Vec<Mutant>) -> Result<PathBuf, String> {
        let Ok(numbers) = self.recall::<BTreeMap<String, u32>>(NUMBERS) else {
            return Ok(self.program());
        };
        mutants.retain_mut(|mutant| {
            let number = numbers.get(&mutant.name());
            mutant.number = number.copied().unwrap_or_default();
            number.is_some()
        });
        Ok(self.program())
    }

    fn recall<T: DeserializeOwned>(&self, name: &str) -> Result<T, String> {
        let text = read(&self.directory.join(name))?;
        serde_json::from_str(&text).map_err(|error| format!("{name}: {error}"))
    }

    fn remember(&self, name: &str, what: &impl Serialize) -> Result<(), String> {
        let text = serde_json::to_string(what).map_err(|error| error.to_string())?;
        write(&self.directory.join(name), text)
    }

    fn program(&self) -> PathBuf {
        self.target().join("release/quorate-sim")
    }

    /// A folder of its own: cargo takes crates at the same place of two workspaces for the same.
    fn target(&self) -> PathBuf {
        self.directory.join("target")
    }

    fn put_in(&self, files: &BTreeSet<PathBuf>, mutants: &[Mutant]) -> Result<(), String> {
        for file in files {
            let text = read(&self.root.join("core/src").join(file))?;
            let of_file = mutants.iter().filter(|mutant| mutant.file == *file);
            let changed = with_mutants(&text, of_file);
            write(&self.directory.join("core/src").join(file), &changed)?;
        }
        Ok(())
    }

    /// Runs cargo in the copy; answers the mutants that do not compile.
    fn cargo(&self, arguments: &[&str]) -> Result<BTreeSet<u32>, String> {
        eprintln!("cargo {}", arguments.join(" "));
        let done = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .current_dir(&self.directory)
            .env("CARGO_TARGET_DIR", self.target())
            .args(arguments)
            .args(["--features", "museum", "--message-format=json", "--quiet"])
            .output()
            .map_err(|error| format!("cargo: {error}"))?;
        if done.status.success() {
            return Ok(BTreeSet::new());
        }
        let lines = String::from_utf8_lossy(&done.stdout);
        let messages = lines
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        let is_error = |it: &serde_json::Value| it["message"]["level"] == "error";
        let errors: Vec<_> = messages.filter(is_error).collect();
        let wrong: BTreeSet<_> = errors.iter().flat_map(numbers_in).collect();
        if wrong.is_empty() {
            let texts = errors
                .iter()
                .filter_map(|it| it["message"]["rendered"].as_str());
            let (said, texts) = (
                String::from_utf8_lossy(&done.stderr),
                texts.collect::<String>(),
            );
            return Err(format!(
                "cargo {} failed: {said}{texts}",
                arguments.join(" ")
            ));
        }
        Ok(wrong)
    }
}

/// The mutants in the lines that an error of the compiler points to.
fn numbers_in(message: &serde_json::Value) -> Vec<u32> {
    let spans = message["message"]["spans"].as_array().into_iter().flatten();
    let lines = spans.flat_map(|span| span["text"].as_array().into_iter().flatten());
    let texts = lines.filter_map(|line| line["text"].as_str());
    let after = texts.flat_map(|text| text.split(SWITCH).skip(1));
    let numbers = after.filter_map(|rest| rest.split(',').next()?.parse().ok());
    numbers.collect()
}

const SWITCH: &str = "crate::museum::planted_mutant(";

/// The text with every mutant beside what it replaces.
fn with_mutants<'a>(text: &str, mutants: impl Iterator<Item = &'a Mutant>) -> String {
    // At one place what ends comes before what begins, and what is inside ends first.
    let mut pieces: Vec<(usize, i64, String)> = Vec::new();
    for (order, mutant) in (1..).zip(mutants) {
        let differs = mutant.differs.as_deref().unwrap_or("true");
        let switch = format!("{SWITCH}{}, || {differs})", mutant.number);
        let (before, after) = match mutant.is_statement {
            true => (format!("if !{switch} {{ "), " }"),
            false => (format!("(if {switch} {{ {} }} else {{ ", mutant.to), " })"),
        };
        pieces.push((mutant.range.start, order, before));
        pieces.push((mutant.range.end, -order, after.to_owned()));
    }
    pieces.sort_unstable();
    let mut changed = String::with_capacity(text.len() * 2);
    let mut from = 0;
    for (place, _, piece) in pieces {
        changed.push_str(&text[from..place]);
        changed.push_str(&piece);
        from = place;
    }
    changed + &text[from..]
}

fn copy_folder(from: &Path, to: &Path, is_left: &dyn Fn(&Path) -> bool) -> Result<(), String> {
    let entries = fs::read_dir(from).map_err(|error| format!("{}: {error}", from.display()))?;
    for entry in entries.flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        if path.is_dir() {
            copy_folder(&path, &to.join(name), is_left)?;
        } else if !is_left(&path) {
            copy_file(&path, &to.join(name))?;
        }
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path) -> Result<(), String> {
    let bytes = fs::read(from).map_err(|error| format!("{}: {error}", from.display()))?;
    write(to, bytes)
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Writes what is new only, so that cargo builds nothing twice.
fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), String> {
    if fs::read(path).is_ok_and(|old| old == content.as_ref()) {
        return Ok(());
    }
    let folder = path.parent().expect("a file lies in a folder");
    let written = fs::create_dir_all(folder).and_then(|()| fs::write(path, content));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_stand_inside_of_each_other() {
        let text = "a + b < c;";
        let of = |number, range: std::ops::Range<usize>, to: &str| Mutant {
            number,
            file: PathBuf::new(),
            function: String::new(),
            line: 1,
            from: text[range.clone()].to_owned(),
            range,
            to: to.to_owned(),
            is_statement: to.is_empty(),
            differs: (number == 1).then(|| "a == 0".to_owned()),
            repetition: 0,
        };
        let mutants = [of(0, 0..10, ""), of(1, 0..9, "x"), of(2, 0..5, "y")];
        assert_eq!(
            with_mutants(text, mutants.iter()).replace(SWITCH, "M("),
            "if !M(0, || true) { (if M(1, || a == 0) { x } else { (if M(2, || true) { y } else { a + b }) < c }); }"
        );
    }
}
