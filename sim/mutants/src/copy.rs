//! Builds the simulator for mutation testing. The build uses a copy of the source code that
//! contains all mutants (deliberate small code changes), each of which can be enabled at run time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::find::Mutant;
use crate::io::{error_on, files_in, read, write};
use crate::sample::{Rejected, Sample};

/// The file that maps mutant names to their numbers in the most recent build.
const NUMBERS_FILE: &str = "numbers.json";
/// The file that remembers the [`Rejected`] mutants, so that later builds avoid them.
const REJECTED_FILE: &str = "refused.json";
/// The maximum number of compile attempts. Each failed attempt replaces the mutants that caused
/// errors.
const ATTEMPTS_MAX: usize = 24;

/// A copy of the workspace in `target/mutants`.
pub(crate) struct SourceCopy {
    root: PathBuf,
    pub(crate) directory: PathBuf,
}

impl SourceCopy {
    /// Creates `target/mutants` under the workspace root `root`. That directory will hold the copy
    /// of the workspace.
    pub(crate) fn new(root: &Path) -> Result<Self, String> {
        let root = fs::canonicalize(root).map_err(error_on(root))?;
        let directory = root.join("target/mutants");
        fs::create_dir_all(&directory).map_err(error_on(&directory))?;
        Ok(Self { root, directory })
    }

    /// Copies the workspace's crates, except for the files in `skipped` (relative to `core/src`).
    fn refresh(&self, skipped: &BTreeSet<PathBuf>) -> Result<(), String> {
        let Self { root, directory } = self;
        let core_src = root.join("core/src");
        let is_skipped = |path: &Path| {
            let file = path.strip_prefix(&core_src);
            file.is_ok_and(|file| skipped.contains(file))
        };
        let manifest = read(&root.join("Cargo.toml"))?;
        // Cargo also reads the manifests of optional and test-only dependencies.
        for name in &members(&manifest).ok_or("Cargo.toml lists no workspace members")? {
            mirror(&root.join(name), &directory.join(name), is_skipped)?;
        }
        copy_file(&root.join("Cargo.lock"), &directory.join("Cargo.lock"))?;
        write(&directory.join("Cargo.toml"), &manifest)
    }

    /// Returns the mutants of `sample`, without those that earlier builds could not compile.
    pub(crate) fn draw(&self, sample: &Sample) -> Vec<Mutant> {
        sample.draw(&self.rejected())
    }

    /// Builds the simulator with the mutants of `sample`, and returns them.
    ///
    /// A mutant that does not compile is tried again without its `Mutant::differs`, and then
    /// replaced.
    pub(crate) fn build(&self, sample: &Sample) -> Result<Vec<Mutant>, String> {
        let mut rejected = self.rejected();
        for _ in 0..ATTEMPTS_MAX {
            let mutants = sample.draw(&rejected);
            let files: BTreeSet<_> = mutants.iter().map(|mutant| mutant.file.clone()).collect();
            self.refresh(&files)?;
            self.insert_mutants(&files, &mutants)?;
            let broken = self.cargo(&["check", "--package", "quorate-core"])?;
            if broken.is_empty() {
                self.cargo(&["build", "--release", "--package", "quorate-sim"])?;
                let numbers = mutants.iter().map(|it| (it.name(), it.number));
                self.save_json(NUMBERS_FILE, &numbers.collect::<BTreeMap<_, _>>())?;
                return Ok(mutants);
            }
            for mutant in mutants.iter().filter(|it| broken.contains(&it.number)) {
                rejected.insert(mutant.name(), mutant.differs.is_none());
            }
            self.save_json(REJECTED_FILE, &rejected)?;
        }
        Err("the mutated source still does not compile after replacing the mutants that caused errors".to_owned())
    }

    /// Returns those mutants of `sample` that the most recent build contains, with their numbers in
    /// that build.
    pub(crate) fn last_build(&self, sample: &Sample) -> Result<Vec<Mutant>, String> {
        let numbers: BTreeMap<String, u32> = self.load_json(NUMBERS_FILE)?;
        let renumbered = |mutant: Mutant| {
            let number = *numbers.get(&mutant.name())?;
            Some(Mutant { number, ..mutant })
        };
        Ok(self
            .draw(sample)
            .into_iter()
            .filter_map(renumbered)
            .collect())
    }

    fn rejected(&self) -> Rejected {
        self.load_json(REJECTED_FILE).unwrap_or_default()
    }

    fn load_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, String> {
        let text = read(&self.directory.join(name))?;
        serde_json::from_str(&text).map_err(|error| format!("{name}: {error}"))
    }

    fn save_json(&self, name: &str, value: &impl Serialize) -> Result<(), String> {
        let text = serde_json::to_string(value).map_err(|error| error.to_string())?;
        write(&self.directory.join(name), text)
    }

    pub(crate) fn binary_path(&self) -> PathBuf {
        self.target().join("release/quorate-sim")
    }

    /// Returns the Cargo target directory of the source copy. It is separate from that of the
    /// original workspace, because Cargo would confuse crates that have the same relative path in
    /// both workspaces.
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

    /// Runs cargo in the mutated copy of the source tree, and returns the ID numbers of the mutants
    /// that do not compile.
    fn cargo(&self, arguments: &[&str]) -> Result<BTreeSet<u32>, String> {
        let command = arguments.join(" ");
        eprintln!("cargo {command}");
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
        let messages = lines.lines().flat_map(serde_json::from_str::<Value>);
        let errors: Vec<_> = messages
            .filter(|it| it["message"]["level"] == "error")
            .collect();
        let broken: BTreeSet<_> = errors.iter().flat_map(mutants_in_error).collect();
        if broken.is_empty() {
            let texts = errors.iter().map(|it| &it["message"]["rendered"]);
            let texts: String = texts.filter_map(Value::as_str).collect();
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(format!("cargo {command} failed: {stderr}{texts}"));
        }
        Ok(broken)
    }
}

/// Returns the directories of a workspace's crates.
fn members(manifest: &str) -> Option<Vec<String>> {
    let manifest: toml::Table = toml::from_str(manifest).ok()?;
    let members = manifest.get("workspace")?.get("members")?;
    members.clone().try_into().ok()
}

/// Finds the mutants (deliberate code changes) in the source lines that a compiler error quotes,
/// and returns their numbers.
fn mutants_in_error(message: &Value) -> Vec<u32> {
    let spans = message["message"]["spans"].as_array().into_iter().flatten();
    let lines = spans.flat_map(|span| span["text"].as_array().into_iter().flatten());
    let texts = lines.filter_map(|line| line["text"].as_str());
    let after = texts.flat_map(|text| text.split(SWITCH).skip(1));
    let numbers = after.filter_map(|rest| rest.split(',').next()?.parse().ok());
    numbers.collect()
}

/// The start of the call that is inserted into the source code to test whether a mutant is enabled.
/// The mutant's number is appended as the argument.
const SWITCH: &str = "crate::bugs::is_mutant_enabled(";

/// Returns `text` with each mutated expression or statement wrapped in a run-time switch between
/// the mutant and the original code.
fn with_mutants<'a>(text: &str, mutants: impl Iterator<Item = &'a Mutant>) -> String {
    // Each piece is a `(byte offset, tiebreaker, text)` to insert before or after the mutated code.
    // The tiebreaker keeps the inserted braces properly nested. At the same offset, closing braces
    // come before opening ones, and the braces of an inner mutant close first.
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

/// Copies the files in directory `from` to directory `to`, except those for which `is_skipped`
/// returns `true`. Also deletes the files in `to` that no longer exist in `from`. Otherwise, a
/// module that has moved would exist twice in the copy.
fn mirror(from: &Path, to: &Path, is_skipped: impl Fn(&Path) -> bool) -> Result<(), String> {
    let files = files_in(from)?;
    for file in files.iter().filter(|file| !is_skipped(&from.join(file))) {
        copy_file(&from.join(file), &to.join(file))?;
    }
    for file in files_in(to)?.iter().filter(|file| !files.contains(file)) {
        let path = to.join(file);
        fs::remove_file(&path).map_err(error_on(&path))?;
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path) -> Result<(), String> {
    write(to, fs::read(from).map_err(error_on(from))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_the_switch_and_loses_files_that_have_moved() {
        let directory = tempfile::tempdir().unwrap();
        let copy = SourceCopy {
            root: crate::WORKSPACE.into(),
            directory: directory.path().to_owned(),
        };
        let moved = copy.directory.join("core/src/bugs.rs");
        write(&moved, "").unwrap();
        copy.refresh(&BTreeSet::new()).unwrap();
        assert!(!moved.exists());
        let switch = SWITCH.strip_prefix("crate::bugs::").unwrap();
        let module = read(&copy.directory.join("core/src/bugs/mutants.rs")).unwrap();
        assert!(module.contains(&format!("pub fn {switch}")));
    }

    #[test]
    fn cargo_finds_every_crate_in_the_copy() {
        let directory = tempfile::tempdir().unwrap();
        let copy = SourceCopy {
            root: crate::WORKSPACE.into(),
            directory: directory.path().to_owned(),
        };
        copy.refresh(&BTreeSet::new()).unwrap();
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["metadata", "--offline", "--no-deps", "--format-version=1"]);
        let output = cargo.current_dir(&directory).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
    }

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
