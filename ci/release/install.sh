#!/usr/bin/env bash
# Runs tools/install.sh, and uses its binaries outside the checkout: a put, and a scenario in simulation and with --real.
# Usage: ci/release/install.sh [DIRECTORY]. With a directory, such as an unpacked archive, it uses the binaries there.
set -euo pipefail
bin=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_network_namespaces
debian_tool ip iproute2
work=$(mktemp -d)
member=
trap '[ -z "$member" ] || kill "$member"; wait; rm -rf "$work"' EXIT

if [ -z "$bin" ]; then
    # A relative directory must not end up inside the checkout.
    (cd "$work" && "$OLDPWD/tools/install.sh" "my bin")
    bin="$work/my bin"
fi
# A missing binary must not be taken from elsewhere on the PATH.
ls "$bin"/quorate{,ctl,utl,-sim,-sim-chaos,-sim-real}
PATH=$bin:$PATH
cp scenarios/killed-leader.toml "$work"
cd "$work"

quorate --log-level error --listen-client-urls unix://client:1 --advertise-client-urls unix://client:1 \
    --listen-peer-urls unix://peer:1 &
member=$!
export ETCDCTL_ENDPOINTS=unix://client:1 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
quoratectl put greeting hello
[ "$(quoratectl get greeting --print-value-only)" = hello ]
quoratectl snapshot save backup.db
quorateutl snapshot status backup.db
unset "${!ETCDCTL_@}"

quorate-sim run killed-leader.toml --seed 0
quorate-sim run killed-leader.toml --seed 0 --real
quorate-sim chaos --seed 0 --faults none -- quoratectl put greeting hello
