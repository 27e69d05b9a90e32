//! Finds and loads scenario files by path, name or directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{Naming, Scenario, ScenarioError};

/// Directory that is searched when a scenario is given by name only.
const DIRECTORY: &str = "scenarios";

/// Loads the scenarios at `path`, which is a file, a directory or the name of a scenario in
/// `scenarios/`. A directory's files are loaded in name order. A file yields each of its variants,
/// unless `path` ends in `@` and the number of one.
pub fn find(path: &str) -> Result<Vec<Scenario>, ScenarioError> {
    let as_path = Path::new(path);
    if let Some((file, number)) = path.rsplit_once('@')
        && let Ok(number) = number.parse::<usize>()
        && !as_path.exists()
        && !Path::new(DIRECTORY).join(format!("{path}.toml")).exists()
    {
        let variants = find(file)?.into_iter().filter(|it| it.variant.is_some());
        let found = variants.zip(1..).find(|(_, it)| *it == number);
        let missing = || ScenarioError::for_file(file, format!("there is no variant {number}"));
        return Ok(vec![found.ok_or_else(missing)?.0]);
    }
    if as_path.is_dir() {
        let files = files_in(as_path).map_err(|error| {
            ScenarioError::for_file(path, format!("cannot read the directory: {error}"))
        })?;
        if files.is_empty() {
            return Err(ScenarioError::for_file(
                path,
                "the directory contains no scenario files (*.toml)",
            ));
        }
        let variants = files.iter().map(|file| read_variants(file));
        return Ok(variants.collect::<Result<Vec<_>, _>>()?.concat());
    }
    let by_name = PathBuf::from(DIRECTORY).join(format!("{path}.toml"));
    let is_present = |file: &&Path| file.try_exists().unwrap_or(true);
    match [as_path, &by_name].into_iter().find(is_present) {
        Some(file) => read_variants(file),
        None => Err(ScenarioError::for_file(
            path,
            "cannot read the scenario: no such file or directory. Names are looked up in \
             ./scenarios, which a checkout and the release archive include",
        )),
    }
}

/// Loads one scenario file. Of a file with variants, this returns the first.
pub fn read(path: &Path) -> Result<Scenario, ScenarioError> {
    Ok(read_variants(path)?.swap_remove(0))
}

fn read_variants(path: &Path) -> Result<Vec<Scenario>, ScenarioError> {
    let file = path.display().to_string();
    let text = fs::read_to_string(path).map_err(|error| {
        ScenarioError::for_file(&file, format!("cannot read the scenario: {error}"))
    })?;
    Scenario::parse_variants(&file, &text, Naming::ByFile)
}

fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let is_scenario = |path: &PathBuf| path.extension().is_some_and(|end| end == "toml");
    let paths = entries.into_iter().map(|entry| entry.path());
    let mut files: Vec<_> = paths.filter(is_scenario).collect();
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    #[test]
    fn missing_scenario_has_no_line_or_column() {
        let error = super::find("absent").unwrap_err().to_string();
        assert!(
            error.starts_with("absent: cannot read the scenario"),
            "{error}"
        );
    }
}
