#!/usr/bin/env bash
# Tests the Helm chart: renders it for every value of its schema, evaluates its alerts, runs its pods as local
# processes, and installs and upgrades it on a Kubernetes control plane on loopback. Also tests the image's tags with
# kubeadm, which needs root or user namespaces. Installs missing tools, and fails if it cannot.
# Uses the binaries that `cargo test` has built, if any. Usage: ci/processes/chart.sh [TEST FILTER | --skip TEST FILTER]...
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require() {
    if ! conda_tool "$1" "$2"; then
        echo "cannot install $1 from conda-forge's $2: put $1 or micromamba on the PATH" >&2
        exit 1
    fi
}

require helm kubernetes-helm
require kube-apiserver kubernetes-server
require kube-controller-manager kubernetes-server
require kubeadm kubernetes-server
require kubectl kubernetes-client
require curl curl
# conda-forge's Prometheus has no promtool.
debian_tool promtool prometheus
helm version --short
kube-apiserver --version

bin=${CARGO_TARGET_DIR:-target}/debug
[[ -x $bin/quorate && -x $bin/quoratectl ]] || cargo build --quiet --bin quorate --bin quoratectl
# Naming the package would rebuild its dependencies with fewer features. The tests often wait, so run more than one per CPU.
cargo test --quiet --test chart -- --include-ignored --test-threads "$((2 * $(nproc)))" "$@"
