#!/usr/bin/env bash
# Builds and starts a temporary three-member cluster with the web console. Ctrl-C deletes it.
# The arguments are those of `quorate-sim chaos serve`. QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."

[ -n "${QUORATE_BIN:-}" ] || cargo build --bin quorate --bin quoratectl --bin quorate-sim-chaos
exec "${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/debug}/quorate-sim-chaos" serve --console "$@"
