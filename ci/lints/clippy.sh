#!/usr/bin/env bash
# Lints the workspace twice: with every feature, and as `cargo sim-server` compiles it, without features.
set -euo pipefail

# Cargo calls this script as its compiler wrapper. RUSTFLAGS would rebuild every dependency, although only madsim's
# crates and their dependents read this flag. The first pass has other dependencies, so it shares none of those.
[ -z "${MADSIM_WRAPPER:-}" ] || exec "$@" --cfg madsim

cd "$(dirname "$0")/../.."
cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
lint=(cargo clippy --keep-going)
features=quorate-sim/museum,quorate-sim-threads/interleave
"${lint[@]}" --all-targets --features "$features" -- -D warnings
# --all-targets leaves out the slow suites, and overrides --test.
"${lint[@]}" --test 'slow_*' --test simulations --features "$features" -- -D warnings
# A test target selects the same features of the dependencies as above.
MADSIM_WRAPPER=1 RUSTC_WRAPPER=$PWD/ci/lints/clippy.sh \
    "${lint[@]}" --bin quorate-sim-server --bin quorate-sim --test tidy -- -D warnings
