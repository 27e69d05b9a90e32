#!/usr/bin/env bash
# Tests the Helm chart: renders it for every value of its schema and runs the pods as local processes.
# Installs helm from conda-forge if it is missing. Uses the binaries that `cargo test-slow` has built.
set -euo pipefail
cd "$(dirname "$0")/.."

prefix=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/tools/helm")
PATH=$PATH:$prefix/bin
if ! command -v helm >/dev/null; then
    if ! command -v micromamba >/dev/null; then
        echo "skipped: the chart, because neither helm nor micromamba is installed"
        exit
    fi
    micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge kubernetes-helm
fi
helm version --short
# Naming the package would rebuild its dependencies with fewer features.
cargo test --quiet --test chart -- --include-ignored
