//! Identifies the build of the simulator. A seed's trace can change with any commit, so every
//! failure report and reproduce command names the build.
//!
//! Release builds compile the commit in through `QUORATE_GIT_SHA`, like the server. A binary in its
//! checkout asks Git, because the build script does not run again for a mere commit. Any other
//! binary uses the commit that the build script saw. The result never affects a simulation.

mod checkout;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs};

use checkout::commit_of;

/// Returns the version and the Git commit, as in `0.1.0+ecb22f159`.
///
/// The suffix `.dirty` means that the sources have uncommitted changes, and `.stale` that they have
/// changed since this binary was built. It is `unknown` if built without a Git checkout.
pub fn current() -> &'static str {
    static CURRENT: LazyLock<String> = LazyLock::new(|| {
        let compiled_in = option_env!("QUORATE_GIT_SHA").map(str::to_owned);
        let commit = compiled_in.or_else(|| {
            let binary = env::current_exe().ok()?;
            let built = fs::metadata(&binary).ok()?.modified().ok()?;
            commit_of(&source_directory(&binary)?, built)
        });
        let commit = commit.as_deref().or(option_env!("QUORATE_SIM_BUILT_AT"));
        let commit = commit.unwrap_or("unknown");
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
    let mut candidates = binary.ancestors().map(|it| it.join(file!()));
    let file = candidates.find(|it| it.is_file())?;
    Some(file.parent()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_build_causes_a_warning() {
        assert_eq!(mismatch(current()), None);
        assert!(mismatch("0.0.1+abc").unwrap().contains("0.0.1+abc"));
    }
}
