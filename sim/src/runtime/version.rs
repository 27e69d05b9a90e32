//! Identifies the build of the simulator. A seed's trace can change with any commit, so every
//! failure report and reproduce command names the build.
//!
//! Release builds compile the commit in through `QUORATE_GIT_SHA`, like the server. Other builds ask
//! Git when they write their first report, because a build script that embedded the commit would
//! rebuild the simulator after every commit. The result never affects a simulation.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::SystemTime;
use std::{env, fs};

/// The sources that the simulator is built from, as Git pathspecs.
const SOURCES: [&str; 5] = [
    ":/core/src",
    ":/lib/backup/src",
    ":/proto",
    ":/sim/src",
    ":(top,exclude)*tests*",
];

/// Returns the version and the Git commit, as in `0.1.0+ecb22f159`.
///
/// The suffix `.dirty` means that the sources have uncommitted changes, and `.stale` that they have
/// changed since this binary was built. Without a Git checkout, the commit is `unknown`.
pub fn current() -> &'static str {
    static CURRENT: LazyLock<String> = LazyLock::new(|| {
        let compiled_in = option_env!("QUORATE_GIT_SHA").map(str::to_owned);
        let commit = compiled_in.or_else(|| {
            let binary = env::current_exe().ok()?;
            let built = fs::metadata(&binary).ok()?.modified().ok()?;
            commit_of(&source_directory(&binary)?, built)
        });
        let commit = commit.as_deref().unwrap_or("unknown");
        format!("{}+{commit}", env!("CARGO_PKG_VERSION"))
    });
    &CURRENT
}

/// Returns a warning if `found_with`, the build that found a failure, is not the current build.
pub fn mismatch(found_with: &str) -> Option<String> {
    let current = current();
    (found_with != current).then(|| {
        format!(
            "warning: this failure was found with simulator {found_with}, but this is {current}, so \
             the seed may produce a different run; check out that commit to reproduce it"
        )
    })
}

/// Finds the directory of this source file. Its compiled-in path is absolute if the simulator is a
/// dependency, and otherwise relative to the workspace.
fn source_directory(binary: &Path) -> Option<PathBuf> {
    let working = env::current_dir().unwrap_or_default();
    let roots = binary.ancestors().chain(working.ancestors());
    let file = roots.map(|it| it.join(file!())).find(|it| it.is_file())?;
    Some(file.parent()?.to_owned())
}

/// Describes the checkout that contains `directory`, for a binary that was built at `built`.
fn commit_of(directory: &Path, built: SystemTime) -> Option<String> {
    // No files are listed if the sources were only unpacked inside some other repository.
    let files = git(directory, &["ls-files"], &SOURCES).filter(|it| !it.is_empty())?;
    let commit = git(directory, &["rev-parse", "--short=9", "HEAD"], &[])?;
    let changes = git(directory, &["status", "--porcelain"], &SOURCES)?;
    let is_newer = |file: &str| {
        let modified = fs::metadata(directory.join(file)).and_then(|it| it.modified());
        modified.is_ok_and(|modified| modified > built)
    };
    let suffix = if files.lines().any(is_newer) {
        ".stale"
    } else if changes.is_empty() {
        ""
    } else {
        ".dirty"
    };
    Some(commit + suffix)
}

fn git(directory: &Path, arguments: &[&str], paths: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // Git sets these variables for its hooks, where they would select the caller's repository.
    git.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE");
    git.current_dir(directory).arg("--no-optional-locks");
    let output = git.args(arguments).args(paths).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_marked_if_the_sources_differ_from_it_or_from_the_binary() {
        let root = env::temp_dir().join(format!("quorate-version-{}", std::process::id()));
        let (directory, file) = (root.join("sim/src"), root.join("sim/src/lib.rs"));
        fs::create_dir_all(&directory).unwrap();
        fs::write(&file, "").unwrap();
        let describe = || {
            let built = fs::metadata(&file).unwrap().modified().unwrap();
            commit_of(&directory, built)
        };
        let run = |arguments: &str| {
            let arguments: Vec<_> = arguments.split(' ').collect();
            git(&root, &arguments, &[]).unwrap()
        };
        run("init");
        assert_eq!(describe(), None, "the sources are not tracked");
        run("add .");
        run("-c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -m a");
        let commit = run("rev-parse HEAD")[..9].to_owned();
        assert_eq!(describe(), Some(commit.clone()));
        let before_checkout = commit_of(&directory, SystemTime::UNIX_EPOCH);
        assert_eq!(before_checkout, Some(format!("{commit}.stale")));
        fs::write(&file, "changed").unwrap();
        assert_eq!(describe(), Some(format!("{commit}.dirty")));
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn only_another_build_causes_a_warning() {
        assert_eq!(mismatch(current()), None);
        assert!(mismatch("0.0.1+abc").unwrap().contains("0.0.1+abc"));
    }
}
