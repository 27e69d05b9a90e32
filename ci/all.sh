#!/usr/bin/env bash
# Runs the checks that follow `cargo test`, and ends with a table of their results.
#
#   ci/all.sh list       lists the checks
#   ci/all.sh gate       runs the checks that every change must pass
#   ci/all.sh [full]     runs every check: nightly, and before a release
#   ci/all.sh NAME...    runs checks or groups by name
#
# The gate's budget is 35 minutes on two cores from empty caches, including `cargo test`. Compiling
# takes most of that, so a check that needs another build of the workspace goes in the full tier.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh
source ci/lib/runner.sh

target=${CARGO_TARGET_DIR:-target}

check gate lints       format              format
check gate lints       shellcheck          ci/lints/shellcheck.sh
check gate lints       runner              ci/lints/runner.sh
check gate lints       clippy              clippy
check gate lints       licenses            ci/lints/dependencies.sh licenses
check gate lints       advisories          ci/lints/dependencies.sh advisories
check gate processes   slow-tests          slow_tests
check gate processes   ignored-tests       ignored_tests
check gate processes   ipv6-tests          ipv6_tests
check gate processes   differential        with_test_build OPERATIONS=5000 ci/against-etcd.sh differential
check gate simulations simulation          short_simulation
check gate processes   kill                with_test_build ci/kill.sh
check gate processes   repair              with_test_build ci/lifecycle.sh repair
check gate processes   storage             with_test_build ci/processes/storage.sh
check gate processes   chart               with_test_build ci/processes/chart.sh

check full processes   lifecycle           with_test_build ci/lifecycle.sh lifecycle
check full processes   threads             ci/simulations/threads.sh
check full processes   console             ci/processes/console.sh
check full processes   html-report         ci/simulations/html-report.sh
check full processes   real-scenarios      with_test_build ci/processes/real-scenarios.sh
check full processes   chaos               with_test_build ci/processes/chaos.sh rust
check full processes   upgrade             with_test_build ci/compatibility/upgrade.sh
check full processes   backup              with_test_build ci/processes/backup.sh
check full processes   packages            packages
check full processes   porcupine           with_test_build ci/simulations/porcupine.sh
check full processes   kubernetes-storage  with_test_build ci/kubernetes.sh storage
check full processes   rolling-migration   with_test_build ci/lifecycle.sh migration
check full processes   seeded-migration    with_test_build ci/lifecycle.sh seeded
check full simulations injected-bugs       ci/simulations/injected-bugs.sh
check full simulations long-simulation     with_release_simulator ci/simulations/long-simulation.sh
check full simulations server-simulation   ci/simulations/server-simulation.sh
check full release     docs                with_release_simulator with_test_build ci/release/docs.sh
check full release     reference           reference
check full release     long-differential   ci/against-etcd.sh differential
check full release     encodings           with_test_build ci/against-etcd.sh encodings
check full release     benchmarks          ci/against-etcd.sh benchmarks
check full release     survival            ci/survival.sh
check full release     in-place-migration  with_test_build ci/compatibility/in-place-migration.sh
check full release     data-exchange       with_test_build OPERATIONS=3000 ci/compatibility/data-exchange.sh
check full release     kubernetes-objects  with_test_build ci/kubernetes.sh objects
check full release     kubernetes-compare  ci/kubernetes.sh compare -period 5s
check full release     kubernetes-life     ci/kubernetes.sh life-cycle
check full release     coverage            ci/simulations/coverage.sh
check full release     macos               ci/release/macos.sh
check full release     portable            ci/release/portable.sh
check full release     semver              ci/semver.sh

allow_skip "the advisory database is unreachable" "some CI machines reach only package registries"
allow_skip "this host has no IPv6 loopback address" "containers often disable IPv6"
allow_skip "systemd cannot boot here, so the units' sandbox is untested" "it needs nested containers"

format() {
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
    cargo fmt --all -- --check
}

clippy() {
    cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
    local features=quorate-sim/museum,quorate-sim-threads/interleave
    local lint=(cargo clippy --workspace --keep-going)
    "${lint[@]}" --all-targets --features "$features" -- -D warnings
    # --all-targets leaves out the slow suites.
    "${lint[@]}" --test '*' --features "$features" -- -D warnings
    # The core and the simulator without injected bugs.
    "${lint[@]}" --bin quorate-sim --test museum -- -D warnings
}

# Runs a command with the binaries that the tests build. `cargo build` would select other features
# of the dependencies, and compile many of them again.
with_test_build() {
    debian_tool ip iproute2
    debian_tool curl curl
    cargo test --quiet --no-run
    cargo test-slow --quiet --no-run
    env QUORATE_BIN="$target/debug" "$@"
}

# Runs a command with the build of the simulator that ci/simulations/injected-bugs.sh uses.
with_release_simulator() {
    cargo build --release --quiet --package quorate-sim --features museum
    SIM=$target/release/quorate-sim "$@"
}

slow_tests() {
    with_test_build cargo test-slow --no-fail-fast "$@"
}

# The slow suites mark a test as ignored if it needs etcd, network namespaces or IPv6.
ignored_tests() {
    require_network_namespaces
    require_etcd
    # Other tests run these, and expect them to fail.
    local failing
    mapfile -t failing < <(sed -n '/ignore = "fails on purpose"/{n;s/^fn \(\w*\).*/--skip=\1/p}' sim/tests/*.rs)
    slow_tests -- --ignored --skip ipv6 "${failing[@]}"
}

ipv6_tests() {
    grep -qs ' lo$' /proc/net/if_inet6 || skip "this host has no IPv6 loopback address"
    slow_tests -- --ignored ipv6
}

short_simulation() {
    with_test_build SIM="$target/debug/quorate-sim" SEEDS=120 SCENARIO_SEEDS=1 CRASH_POINT_STEP=7 ci/simulations/long-simulation.sh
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
