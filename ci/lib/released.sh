#!/usr/bin/env bash
# Prints the path of a debug build of the server at a Git revision. The first call for a commit builds it.
# Usage: ci/lib/released.sh REVISION
set -euo pipefail
cd "$(dirname "$0")/../.."

revision=${1:?usage: ci/lib/released.sh REVISION}
if ! commit=$(git rev-parse --verify --quiet "$revision^{commit}" 2>/dev/null); then
    echo "cannot build $revision: this checkout lacks that commit. Fetch the full Git history." >&2
    exit 1
fi
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
directory=$target/released/$commit
if [ ! -x "$directory/quorate" ]; then
    rm -rf "$directory"
    mkdir -p "$directory/source"
    # Cargo compares modification times, so the files must be newer than the build of another commit.
    git archive "$commit" | tar --extract --touch --directory "$directory/source"
    # The release keeps its own profiles, because today's can name packages that it lacks. In today's build directory,
    # it reuses each dependency that `cargo test` built with the same version and settings.
    manifest=$directory/source/Cargo.toml
    # Cargo hashes the wrapper into the file names of workspace crates. Without one, the old crates would replace today's.
    RUSTC_WORKSPACE_WRAPPER=$(command -v env) CARGO_BUILD_BUILD_DIR=$target \
        cargo build --quiet --locked --manifest-path "$manifest" --target-dir "$directory/target" --bin quorate
    cp "$directory/target/debug/quorate" "$directory/quorate.new"
    mv "$directory/quorate.new" "$directory/quorate"
    rm -rf "$directory/source" "$directory/target"
fi
echo "$directory/quorate"
