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
const NUMBERS_FILE: &str = "numbers.json";
/// Those that do not compile with the condition under which they change anything; `true` if not without it either.
const REJECTED_FILE: &str = "refused.json";
/// How often mutants that do not compile are taken out before it is given up.
const ATTEMPTS_MAX: usize = 12;

/// The copy, under `target/`.
pub(crate) struct SourceCopy {
    root: PathBuf,
    pub(crate) directory: PathBuf,
}

impl SourceCopy {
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
    fn refresh(&self, skipped: &BTreeSet<PathBuf>) -> Result<(), String> {
        let Self { root, directory } = self;
        for name in CRATES.iter().chain(INCLUDED) {
            let core_src = root.join("core/src");
            let is_skipped = |path: &Path| {
                let file = path.strip_prefix(&core_src);
                file.is_ok_and(|file| skipped.contains(file))
            };
            copy_directory(&root.join(name), &directory.join(name), &is_skipped)?;
        }
        copy_file(&root.join("Cargo.lock"), &directory.join("Cargo.lock"))?;
        let manifest = read(&root.join("Cargo.toml"))?;
        let members = format!("members = {CRATES:?}");
        let trimmed = manifest.lines().map(|line| match line.split_once(' ') {
            Some(("members", _)) => members.as_str(),
            Some(("default-members", _)) => "",
            _ => line,
        });
        let trimmed = trimmed.collect::<Vec<_>>().join("\n");
        write(&directory.join("Cargo.toml"), &trimmed)
    }

    /// Puts the mutants in and builds the simulator. What does not compile goes: first the condition under which one
    /// changes anything, then the mutant. The next time it is not tried again.
    pub(crate) fn build(&self, mutants: &mut Vec<Mutant>) -> Result<PathBuf, String> {
        let files: BTreeSet<_> = mutants.iter().map(|mutant| mutant.file.clone()).collect();
        self.refresh(&files)?;
        let mut rejected: BTreeMap<String, bool> =
            self.load_json(REJECTED_FILE).unwrap_or_default();
        mutants.retain_mut(|mutant| {
            let known = rejected.get(&mutant.name());
            mutant.differs = mutant.differs.take().filter(|_| known.is_none());
            known != Some(&true)
        });
        for _ in 0..ATTEMPTS_MAX {
            self.insert_mutants(&files, mutants)?;
            let broken = self.cargo(&["check", "--package", "quorate-core"])?;
            if broken.is_empty() {
                self.cargo(&["build", "--release", "--package", "quorate-sim"])?;
                let numbers = mutants.iter().map(|it| (it.name(), it.number));
                self.save_json(NUMBERS_FILE, &numbers.collect::<BTreeMap<_, _>>())?;
                self.save_json(REJECTED_FILE, &rejected)?;
                return Ok(self.binary_path());
            }
            mutants.retain_mut(|mutant| {
                let is_broken = broken.contains(&mutant.number);
                let keep = !is_broken || mutant.differs.take().is_some();
                if is_broken {
                    rejected.insert(mutant.name(), !keep);
                }
                keep
            });
        }
        Err("the mutated source still does not compile after dropping the mutants that caused errors".to_owned())
    }

    /// The simulator that was built last, and the mutants that it holds.
    pub(crate) fn last_build(&self, mutants: &mut Vec<Mutant>) -> Result<PathBuf, String> {
        let Ok(numbers) = self.load_json::<BTreeMap<String, u32>>(NUMBERS_FILE) else {
            return Ok(self.binary_path());
        };
        mutants.retain_mut(|mutant| {
            let number = numbers.get(&mutant.name());
            mutant.number = number.copied().unwrap_or_default();
            number.is_some()
        });
        Ok(self.binary_path())
    }

    fn load_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, String> {
        let text = read(&self.directory.join(name))?;
        serde_json::from_str(&text).map_err(|error| format!("{name}: {error}"))
    }

    fn save_json(&self, name: &str, value: &impl Serialize) -> Result<(), String> {
        let text = serde_json::to_string(value).map_err(|error| error.to_string())?;
        write(&self.directory.join(name), text)
    }

    fn binary_path(&self) -> PathBuf {
        self.target().join("release/quorate-sim")
    }

    /// A folder of its own: cargo takes crates at the same place of two workspaces for the same.
    fn target(&self) -> PathBuf {
        self.directory.join("target")
    }

    fn insert_mutants(&self, files: &BTreeSet<PathBuf>, mutants: &[Mutant]) -> Result<(), String> {
        for file in files {
            let text = read(&self.root.join("core/src").join(file))?;
            let in_file = mutants.iter().filter(|mutant| mutant.file == *file);
            let changed = with_mutants(&text, in_file);
            write(&self.directory.join("core/src").join(file), &changed)?;
        }
        Ok(())
    }

    /// Runs cargo in the copy; answers the mutants that do not compile.
    fn cargo(&self, arguments: &[&str]) -> Result<BTreeSet<u32>, String> {
        eprintln!("cargo {}", arguments.join(" "));
        let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .current_dir(&self.directory)
            .env("CARGO_TARGET_DIR", self.target())
            .args(arguments)
            .args(["--features", "museum", "--message-format=json", "--quiet"])
            .output()
            .map_err(|error| format!("cargo: {error}"))?;
        if output.status.success() {
            return Ok(BTreeSet::new());
        }
        let lines = String::from_utf8_lossy(&output.stdout);
        let messages = lines
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        let is_error = |it: &serde_json::Value| it["message"]["level"] == "error";
        let errors: Vec<_> = messages.filter(is_error).collect();
        let broken: BTreeSet<_> = errors.iter().flat_map(mutants_in_error).collect();
        if broken.is_empty() {
            let texts = errors
                .iter()
                .filter_map(|it| it["message"]["rendered"].as_str());
            let (stderr, texts) = (
                String::from_utf8_lossy(&output.stderr),
                texts.collect::<String>(),
            );
            return Err(format!(
                "cargo {} failed: {stderr}{texts}",
                arguments.join(" ")
            ));
        }
        Ok(broken)
    }
}

/// The mutants in the lines that an error of the compiler points to.
fn mutants_in_error(message: &serde_json::Value) -> Vec<u32> {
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
    for (offset, _, piece) in pieces {
        changed.push_str(&text[from..offset]);
        changed.push_str(&piece);
        from = offset;
    }
    changed + &text[from..]
}

fn copy_directory(
    from: &Path,
    to: &Path,
    is_skipped: &dyn Fn(&Path) -> bool,
) -> Result<(), String> {
    let entries = fs::read_dir(from).map_err(|error| format!("{}: {error}", from.display()))?;
    for entry in entries.flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        if path.is_dir() {
            copy_directory(&path, &to.join(name), is_skipped)?;
        } else if !is_skipped(&path) {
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
    let directory = path.parent().expect("a file lies in a folder");
    let written = fs::create_dir_all(directory).and_then(|()| fs::write(path, content));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_mutants_are_nested() {
        let text = "a + b < c;";
        let mutant = |number, range: std::ops::Range<usize>, to: &str| Mutant {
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
        let mutants = [
            mutant(0, 0..10, ""),
            mutant(1, 0..9, "x"),
            mutant(2, 0..5, "y"),
        ];
        assert_eq!(
            with_mutants(text, mutants.iter()).replace(SWITCH, "M("),
            "if !M(0, || true) { (if M(1, || a == 0) { x } else { (if M(2, || true) { y } else { a + b }) < c }); }"
        );
    }
}
