#!/usr/bin/env bash
# Type-checks the workspace for macOS, on Linux. Nothing is linked or run.
# Usage: ci/release/macos.sh [CARGO_ARGUMENT...]. The default is every target of every crate.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

triple=aarch64-apple-darwin
if [ ! -d "$(rustc --print target-libdir --target $triple)" ]; then
    # Some CI machines reach only package registries, and not rustup's server. The compiler must match the library.
    if bin=$(conda_package "rust-std-$triple" rust); then
        export RUSTC=$bin/rustc CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
    else
        rustup target add $triple || skip "cannot install Rust's standard library for $triple"
    fi
fi

# Compiling the C dependencies would need Apple's SDK. A type check never reads their object files,
# so this compiler writes empty ones.
sdk=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/tools/empty-sdk")
mkdir -p "$sdk"
cat >"$sdk/cc" <<'END'
#!/bin/sh
# The cc crate takes a compiler that accepts this flag for MSVC.
case "$*" in *'-?'*) exit 1 ;; esac
while [ $# -gt 1 ]; do
    [ "$1" != -o ] || : >"$2"
    shift
done
END
chmod +x "$sdk/cc"
export SDKROOT=$sdk CC_aarch64_apple_darwin=$sdk/cc CXX_aarch64_apple_darwin=$sdk/cc AR_aarch64_apple_darwin=ar

check=(cargo check --quiet --locked --keep-going --target "$triple")
[ $# = 0 ] || exec "${check[@]}" "$@"
check+=(--workspace --features "quorate-sim/museum,quorate-sim-threads/interleave")
"${check[@]}" --all-targets
# --all-targets leaves out the slow suites.
"${check[@]}" --test '*'
