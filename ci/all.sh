#!/usr/bin/env bash
# Runs the checks that follow `cargo test`, and ends with a table of their results.
#
#   ci/all.sh list       lists the checks
#   ci/all.sh gate       runs the checks that every change must pass
#   ci/all.sh [full]     runs every check: nightly, and before a release
#   ci/all.sh NAME...    runs checks or groups by name
#
# A tier or a group leaves out the checks that have already passed for the same sources, so an
# interrupted run resumes. A check that is named always runs. The records are in target/checks.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh
source ci/lib/runner.sh

target=${CARGO_TARGET_DIR:-target}

# Compiling takes most of the gate's time, so a check that needs another build goes in the full tier.
check gate lints         format             format
check gate processes     build              with_test_build true
check gate simulations   simulation         simulation
check gate lints         shellcheck         ci/lints/shellcheck.sh
check gate lints         runner             ci/lints/runner.sh
check gate lints         licenses           ci/lints/dependencies.sh licenses
check gate lints         advisories         ci/lints/dependencies.sh advisories
check gate processes     slow-tests         slow_tests
check gate processes     ignored-tests      ignored_tests
check gate processes     ipv6-tests         ipv6_tests
check gate compatibility differential       with_test_build OPERATIONS=5000 ci/against-etcd.sh differential
check gate compatibility documented         with_test_build ci/compatibility/documented.sh
check gate processes     kill               with_test_build ci/kill.sh
check gate processes     repair             with_test_build ci/lifecycle.sh repair
check gate processes     storage            with_test_build ci/processes/storage.sh
check gate processes     chart              with_test_build ci/processes/chart.sh
check gate lints         clippy             ci/lints/clippy.sh

check full processes     lifecycle          with_test_build ci/lifecycle.sh lifecycle
check full processes     console            ci/processes/console.sh
check full processes     real-scenarios     with_test_build ci/processes/real-scenarios.sh
check full processes     chaos              with_test_build ci/processes/chaos.sh rust
check full processes     backup             with_test_build ci/processes/backup.sh
check full simulations   threads            ci/simulations/threads.sh
check full simulations   html-report        ci/simulations/html-report.sh
check full simulations   porcupine          with_test_build ci/simulations/porcupine.sh
check full simulations   injected-bugs      ci/simulations/injected-bugs.sh
check full simulations   canary             with_release_simulator ci/simulations/canary.sh
check full simulations   fuzzers            ci/simulations/fuzz.sh
check full simulations   model              ci/simulations/model.sh
check full simulations   long-simulation    with_release_simulator ci/simulations/long-simulation.sh
check full simulations   server-simulation  ci/simulations/server-simulation.sh
check full simulations   calibration        ci/simulations/calibration.sh
check full simulations   coverage           ci/simulations/coverage.sh
check full compatibility documented-bugs    with_release_simulator with_test_build ci/compatibility/documented.sh injected_bugs
check full compatibility upgrade            with_test_build ci/compatibility/upgrade.sh
check full compatibility rolling-migration  with_test_build ci/lifecycle.sh migration
check full compatibility seeded-migration   with_test_build ci/lifecycle.sh seeded
check full compatibility in-place-migration with_test_build ci/compatibility/in-place-migration.sh
check full compatibility data-exchange      with_test_build OPERATIONS=3000 ci/compatibility/data-exchange.sh
check full compatibility encodings          with_test_build ci/against-etcd.sh encodings
check full compatibility clients            with_test_build ci/compatibility/clients.sh
check full compatibility etcd-suites        ci/compatibility/etcd-suites.sh
check full compatibility kubernetes-storage with_test_build ci/kubernetes.sh storage
check full compatibility kubernetes-objects with_test_build ci/kubernetes.sh objects
check full compatibility kubernetes-undo    with_test_build ci/kubernetes.sh undo
check full load          hostile            hostile
check full load          long-differential  ci/against-etcd.sh differential
check full load          benchmarks         ci/against-etcd.sh benchmarks
check full load          availability       ci/against-etcd.sh availability
check full load          survival           ci/survival.sh
check full load          kubernetes-compare ci/kubernetes.sh compare -period 5s
check full load          kubernetes-life    ci/kubernetes.sh life-cycle
check full release       docs               with_release_simulator with_test_build ci/release/docs.sh
check full release       reference          reference
check full release       install            ci/release/install.sh
check full release       packages           packages
check full release       macos              ci/release/macos.sh
check full release       portable           ci/release/portable.sh

background simulation

allow_skip "the advisory database is unreachable" "some CI machines reach only package registries"
allow_skip "this host has no IPv6 loopback address" "containers often disable IPv6"
allow_skip "the mlock test needs CAP_IPC_LOCK or an unlimited memlock limit" "containers often lack both"
allow_skip "btrfs cannot be mounted here" "it needs root and a kernel with btrfs"
allow_skip "systemd cannot boot here, so the units' sandbox is untested" "it needs nested containers"

format() {
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
    cargo fmt --all -- --check
}

# Runs a command with the binaries that the tests build. `cargo build` would select other features
# of the dependencies, and compile many of them again.
with_test_build() {
    debian_tool ip iproute2
    debian_tool curl curl
    cargo test --quiet --no-run --test 'slow_*' --test simulations
    env QUORATE_BIN="$target/debug" "$@"
}

# Runs a command with the build of the simulator that ci/simulations/injected-bugs.sh uses.
with_release_simulator() {
    cargo build --release --quiet --package quorate-sim --features museum
    SIM=$target/release/quorate-sim "$@"
}

# `cargo test-slow` without the simulations. These tests often wait, so more than one runs per CPU.
slow_tests() {
    with_test_build cargo test --no-fail-fast --test 'slow_*' --bins -- --test-threads "$((2 * $(nproc)))" "$@"
}

# The slow suites mark a test as ignored if it needs etcd, age, OpenSSL, namespaces, mlock or IPv6.
ignored_tests() {
    require_network_namespaces
    require_etcd
    debian_tool strace strace
    debian_tool openssl openssl
    # Debian's age is too old for post-quantum keys.
    conda_tool age-keygen age || skip "cannot install age; install age 1.3 or micromamba"
    local excluded=(--skip ipv6)
    if ! can_lock_memory; then
        report_skip "the mlock test needs CAP_IPC_LOCK or an unlimited memlock limit"
        excluded+=(--skip mlock_pins_neither_freed_memory_nor_mapped_files)
    fi
    slow_tests --ignored "${excluded[@]}"
}

ipv6_tests() {
    grep -qs ' lo$' /proc/net/if_inet6 || skip "this host has no IPv6 loopback address"
    slow_tests --ignored ipv6
}

# The suite runs every scenario once, and the first seeds of the random, backup, recover and repair suites.
simulation() {
    cargo test --test simulations
    local unit_tests
    unit_tests=$(test_binary sim/src/lib.rs --lib)
    (cd sim && CARGO_MANIFEST_DIR=$PWD "$unit_tests")
    "$target/debug/quorate-sim" check-determinism --seeds 0..30 --jobs "$(nproc)"
    "$target/debug/quorate-sim" crash-points --every 7 --jobs "$(nproc)"
}

hostile() {
    require_binaries quorate quorate-bench
    "$bin/quorate-bench" hostile --server "$bin/quorate" --rounds 1
}

reference() {
    ci/reference.sh
    git diff --exit-code docs/reference
}

packages() {
    with_test_build ci/release.sh --binaries "$target/debug"
    ci/release/packages.sh "$target/release-files"
}

main "$@"
