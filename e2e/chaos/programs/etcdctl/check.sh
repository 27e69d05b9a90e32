#!/usr/bin/env bash
# Usage: check.sh ETCDCTL keys|maintenance --check KEY
# `keys` runs the steps that README.md lists under "Checks". `maintenance` runs the commands that
# dial each endpoint separately, and therefore send another `:authority`.
set -euo pipefail

key=${4:?usage: check.sh ETCDCTL keys|maintenance --check KEY}
etcdctl=("$1" --endpoints "${ETCD_ENDPOINTS:?set it to comma-separated client URLs}"
    --dial-timeout 20s --command-timeout 20s)
[ -z "${ETCD_CACERT:-}" ] || etcdctl+=(--cacert "$ETCD_CACERT")
[ -z "${ETCD_CERT:-}" ] || etcdctl+=(--cert "$ETCD_CERT" --key "$ETCD_KEY")

# expect PATTERN: fails unless the standard input matches the glob pattern.
expect() {
    local output
    output=$(cat)
    # shellcheck disable=SC2053 # The right side is a pattern.
    [[ $output == $1 ]] || { echo "expected \"$1\", but etcdctl printed \"$output\"" >&2 && exit 1; }
}

keys() {
    local revision lease
    revision=$("${etcdctl[@]}" put "$key" created --write-out fields | sed -n 's/^"Revision" : //p')
    exec 3< <(exec "${etcdctl[@]}" watch "$key" --rev "$revision")
    watcher=$!
    trap 'kill "$watcher"' EXIT
    lease=$("${etcdctl[@]}" lease grant 60 | cut -d' ' -f2)
    printf 'value("%s") = "created"\n\nput %s leased --lease=%s\n\n\n' "$key" "$key" "$lease" |
        "${etcdctl[@]}" txn | expect 'SUCCESS*'
    "${etcdctl[@]}" lease keep-alive --once "$lease" | expect '*TTL(60)'
    "${etcdctl[@]}" lease revoke "$lease" | expect '*revoked'
    head -8 <&3 | paste -sd' ' | expect "PUT $key created PUT $key leased DELETE $key"
}

maintenance() {
    local count
    count=$(tr , '\n' <<<"$ETCD_ENDPOINTS" | wc -l)
    "${etcdctl[@]}" endpoint status --write-out fields | grep -c '^"Leader" : [1-9]' | expect "$count"
    "${etcdctl[@]}" defrag | grep -c '^Finished defragmenting' | expect "$count"
}

case $2 in
    keys) keys ;;
    maintenance) maintenance ;;
    *) echo "check.sh: unknown check \"$2\"; use keys or maintenance" >&2 && exit 2 ;;
esac
