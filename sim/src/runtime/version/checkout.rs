//! Asks Git which commit a checkout holds. The build script includes this file too.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

/// The sources that the simulator is built from, as Git pathspecs.
const SOURCES: [&str; 5] = [
    ":/core/src",
    ":/server/backup/src",
    ":/core/proto",
    ":/sim/src",
    ":(top,exclude)*tests*",
];

/// Describes the checkout that contains `directory`, for a binary that was built at `built`.
pub(super) fn commit_of(directory: &Path, built: SystemTime) -> Option<String> {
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
    use std::env;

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
}
