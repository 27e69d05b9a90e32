#!/usr/bin/env bash
# Lints the workspace twice: with every feature, and as `cargo sim-shell` compiles it, without features.
set -euo pipefail

# Cargo calls this script as its compiler wrapper. RUSTFLAGS would rebuild every dependency, although only madsim's
# crates and their dependents read this flag. The first pass has other dependencies, so it shares none of those.
[ -z "${MADSIM_WRAPPER:-}" ] || exec "$@" --cfg madsim

cd "$(dirname "$0")/../.."
cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
lint=(cargo clippy --keep-going)
# --all-targets would leave out the slow suites.
"${lint[@]}" --all-targets --test '*' --features quorate-sim/museum,quorate-sim-threads/interleave -- -D warnings
# A test target selects the same features of the dependencies as above.
MADSIM_WRAPPER=1 RUSTC_WRAPPER=$PWD/ci/lints/clippy.sh \
    "${lint[@]}" --bin quorate-sim-shell --bin quorate-sim --test tidy -- -D warnings
