#!/usr/bin/env bash
# Checks with cargo-semver-checks that every public Rust item of a release still exists.
# Usage: ci/semver.sh [REVISION...]. The default is every release, which needs the Git history.
set -euo pipefail
cd "$(dirname "$0")/.."

source ci/lib/tools.sh
if [ $# = 0 ]; then
    require_releases
    set -- "${RELEASES[@]}"
fi
cargo_tool cargo-semver-checks

# RUSTC_BOOTSTRAP reruns build scripts, so sharing a directory would invalidate the other builds.
CARGO_TARGET_DIR=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/semver")
export CARGO_TARGET_DIR
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Unpacks the sources on stdin, and creates the directory $1 with their rustdoc JSON.
document() (
    cd "$(mktemp -d -p "$work")"
    tar --extract --touch
    # The tool ignores hidden items, but they must keep working too, so they are revealed. These
    # patterns do not match doc(hidden, alias = "unstable"), for which release 991e64a has a comment.
    find . -name '*.rs' -exec sed -i -e '\|// Internal\.$|b' \
        -e 's/#\[doc(hidden)\]//' -e 's/#\[cfg_attr(doc, doc(hidden))\]//' {} +
    rm -f "$CARGO_TARGET_DIR"/doc/quorate_*.json
    # The items that are no longer hidden have no documentation.
    sed -i '/^missing_docs/d' Cargo.toml
    # The first release has no injected bugs.
    features=$(sed -n 's|^museum = .*|quorate-sim/museum|p' sim/Cargo.toml)
    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Zunstable-options --output-format=json --document-private-items --cap-lints=allow" \
        cargo doc --quiet --locked --workspace --lib --no-deps --features "$features"
    # An interrupted run must not leave an incomplete cache entry.
    install -D --mode=644 --target-directory="$1.partial" "$CARGO_TARGET_DIR"/doc/quorate_*.json
    mv "$1.partial" "$1"
)

digest() {
    sha256sum | cut -c1-16
}

archive_worktree() {
    git ls-files -z --cached --others --exclude-standard -- "$@" |
        tar --create --null --ignore-failed-read --mtime=@0 --files-from=-
}

cache=$CARGO_TARGET_DIR/cache/$({ rustc -vV && declare -f document && echo "${RUSTFLAGS:-}"; } | digest)
current=$cache/worktree/$(archive_worktree '*.rs' '*.proto' '*Cargo.*' .cargo | digest)
if [ ! -d "$current" ]; then
    rm -rf "$cache/worktree"
    archive_worktree | document "$current"
fi

# Fails on any finding, except those that ci/semver-exceptions.txt lists for the first release.
compare() {
    local findings
    cargo semver-checks --color never --release-type minor \
        --baseline-rustdoc "$1" --current-rustdoc "$current/${1##*/}" >"$work/report" && return
    findings=$(sed -En '/^Failed in:/,/^$/{ s/(, previously|,)? in (file )?[^ ]+$//; s/^  //p }' "$work/report")
    if [[ ${RELEASES[0]} != "$2"* || -z $findings ]]; then
        cat "$work/report"
        return 1
    fi
    ! grep --invert-match --line-regexp --fixed-strings --file ci/semver-exceptions.txt <<<"$findings" &&
        echo "every finding is a listed exception"
}

status=0
for release; do
    commit=$(git rev-parse --verify "$release^{commit}")
    [ -d "$cache/$commit" ] || git archive "$commit" | document "$cache/$commit"
    for baseline in "$cache/$commit"/quorate_*.json; do
        echo "$(basename "$baseline" .json) against $release"
        compare "$baseline" "$commit" || status=1
    done
done
exit "$status"
