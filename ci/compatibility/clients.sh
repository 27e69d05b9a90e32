#!/usr/bin/env bash
# Runs published etcd clients over each kind of connection, on etcd and on Quorate. A combination that works on etcd
# must work on Quorate, and docs/reference/clients.md must show the results. UPDATE_EXPECT=1 rewrites that page.
# QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

sources=e2e/chaos/programs
programs=target/chaos-programs/bin
page=docs/reference/clients.md
jetcd=(0.8.5 0.8.6)

if [ "${1:-}" != --isolated ]; then
    require_network_namespaces
    require_go
    require_etcd
    require_binaries quorate
    debian_tool ip iproute2
    debian_tool curl curl
    debian_tool openssl openssl
    JETCD_VERSIONS=${jetcd[*]} "$sources/build.sh" go older_go etcdctl java node python rust
    # The PID namespace ends every server and client when this script exits.
    isolate=(unshare --net --pid --fork --kill-child --mount-proc)
    [ "$EUID" = 0 ] || isolate+=(--map-root-user)
    exec "${isolate[@]}" ci/compatibility/clients.sh --isolated "$ETCD" "$bin/quorate"
fi

declare -A binaries=([etcd]=$2 [Quorate]=$3)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
ip link set lo up
grep -qs ' lo$' /proc/net/if_inet6 || skip "the client matrix needs a kernel with IPv6"

# The rows of the table: each client's program, and its label.
clients=()
declare -A labels
client() {
    clients+=("$1")
    labels[$1]=$2
}

# go_client PROGRAM VERSION. The version of grpc-go also decides which `:authority` is sent.
go_client() {
    client "$1" "Go $2, grpc-go $(go version -m "$programs/$1" | sed -n 's|.*google.golang.org/grpc\tv\(\S*\).*|\1|p')"
}

# pinned FILE PACKAGE: prints the version of a dependency in a manifest.
pinned() {
    grep -m1 -E "^\s*\"?$2\W+(version\W+|v)?[0-9]" "$sources/$1" | grep -oE '[0-9]+(\.[0-9]+)+'
}

for module in "$sources"/go/older/*; do
    go_client "go-${module##*/}-workload" "${module##*/}"
done
go_client go-workload "$(pinned go/go.mod go.etcd.io/etcd/client/v3)"
etcdctl="Debian's etcdctl $("$programs/../etcdctl/usr/bin/etcdctl" version | sed -n 's/^API version: //p')"
client etcdctl-check "$etcdctl"
client etcdctl-maintenance-check "$etcdctl, maintenance"
client pyetcd-workload "Python \`grpcio\` $(pinned python/requirements.txt grpcio)"
for version in "${jetcd[@]}"; do
    client "jetcd-$version-workload" "Java jetcd $version"
done
client node-workload "Node.js \`etcd3\` $(pinned node/package.json etcd3)"
client rust-workload "Rust \`etcd-client\` $(pinned rust/Cargo.toml etcd-client)"
client etcd3gw-workload "Python \`etcd3gw\` $(pinned python/requirements.txt etcd3gw) (JSON)"

# The columns of the table.
connections=(One Slash Several Name IPv6 Unix mTLS Proxy)
declare -A endpoints=(
    [One]=http://127.0.0.1:12379
    [Slash]=http://127.0.0.1:12379/
    [Several]="http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379"
    [Name]=http://localhost:12379
    [IPv6]="http://[::1]:12379"
    [Unix]=unix://$work/client.sock
    [mTLS]=https://127.0.0.1:12443
    [Proxy]=http://127.0.0.1:23790
)

main() {
    make_certificates
    run_matrix etcd
    run_matrix Quorate
    local status=0
    compare || status=1
    print_page >"$work/page.md"
    if [ -n "${UPDATE_EXPECT:-}" ] && [ $status = 0 ]; then
        cp "$work/page.md" "$page"
    fi
    if ! diff --unified --new-file "$page" "$work/page.md"; then
        echo "FAILED: the results differ from $page. If that is intended, run with UPDATE_EXPECT=1."
        status=1
    fi
    exit $status
}

make_certificates() {
    local name new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1)
    "${new[@]}" -subj /CN=ca -keyout "$work/ca.key" -out "$work/ca.crt" 2>/dev/null
    for name in server client; do
        "${new[@]}" -subj "/CN=$name" -keyout "$work/$name.key" -out "$work/$name.crt" \
            -CA "$work/ca.crt" -CAkey "$work/ca.key" -addext basicConstraints=CA:FALSE \
            -addext subjectAltName=IP:127.0.0.1 -addext extendedKeyUsage=serverAuth,clientAuth 2>/dev/null
    done
}

# run_matrix SERVER: runs every cell on a new cluster.
run_matrix() {
    local client connection cells servers=()
    start_cluster "$1"
    for client in "${clients[@]}"; do
        cells=()
        for connection in "${connections[@]}"; do
            run_cell "$1" "$client" "$connection" &
            cells+=($!)
        done
        wait "${cells[@]}"
    done
    [ "$(jobs -r | wc -l)" = ${#servers[@]} ] || fail_with_logs "$1" "a member or the proxy of $1 exited"
    # A graceful shutdown would wait for a leadership transfer.
    disown "${servers[@]}"
    kill -KILL "${servers[@]}"
    while kill -0 "${servers[@]}" 2>/dev/null; do sleep 0.1; done
}

# start_cluster SERVER: starts three members and a gRPC proxy, and adds their process IDs to `servers`.
start_cluster() {
    local n listeners tls
    for n in 1 2 3; do
        listeners=http://127.0.0.1:${n}2379 tls=()
        if [ $n = 1 ]; then
            listeners+=,${endpoints[IPv6]},${endpoints[Unix]},${endpoints[mTLS]}
            tls=(--cert-file "$work/server.crt" --key-file "$work/server.key"
                --client-cert-auth --trusted-ca-file "$work/ca.crt")
        fi
        # The long election timeout keeps the leader in place while clients starve the members of CPU time.
        "${binaries[$1]}" --name "m$n" --data-dir "$work/$1-m$n" --election-timeout 5000 "${tls[@]}" \
            --listen-client-urls "$listeners" --advertise-client-urls "http://127.0.0.1:${n}2379" \
            --listen-peer-urls "http://127.0.0.1:${n}2380" --initial-advertise-peer-urls "http://127.0.0.1:${n}2380" \
            --initial-cluster m1=http://127.0.0.1:12380,m2=http://127.0.0.1:22380,m3=http://127.0.0.1:32380 \
            >"$work/$1-m$n.log" 2>&1 &
        servers+=($!)
    done
    await_health "$1" 12379 22379 32379
    "${binaries[$1]}" grpc-proxy start --endpoints 127.0.0.1:12379 --listen-addr 127.0.0.1:23790 \
        --data-dir "$work/$1-proxy" >"$work/$1-proxy.log" 2>&1 &
    servers+=($!)
    await_health "$1" 23790
}

# await_health SERVER PORT...
await_health() {
    local port deadline=$((SECONDS + 60))
    for port in "${@:2}"; do
        until curl --silent --fail --max-time 5 --output /dev/null "http://127.0.0.1:$port/health"; do
            [ $SECONDS -lt $deadline ] || fail_with_logs "$1" "$1 is not healthy on port $port"
            sleep 0.2
        done
    done
}

# fail_with_logs SERVER MESSAGE
fail_with_logs() {
    tail -n 20 "$work/$1"-*.log
    echo "FAILED: $2"
    exit 1
}

# run_cell SERVER CLIENT CONNECTION: records the client's output, and whether it succeeded.
run_cell() {
    local cell=$work/$1.$2.$3 settings=("ETCD_ENDPOINTS=${endpoints[$3]}")
    [ "$3" != mTLS ] || settings+=("ETCD_CACERT=$work/ca.crt" "ETCD_CERT=$work/client.crt" "ETCD_KEY=$work/client.key")
    if env "${settings[@]}" timeout --verbose 60 "$programs/$2" --check "/check/$2/$3" >"$cell.log" 2>&1; then
        touch "$cell.passed"
    fi
}

# works SERVER CLIENT CONNECTION
works() {
    [ -e "$work/$1.$2.$3.passed" ]
}

# Reports each cell that fails, and returns an error if only Quorate fails in one.
compare() {
    local client connection status=0 on_etcd=0 on_both=0
    for client in "${clients[@]}"; do
        for connection in "${connections[@]}"; do
            if ! works etcd "$client" "$connection"; then
                echo "Does not work on etcd: ${labels[$client]}, $connection"
                print_output "etcd.$client.$connection"
                continue
            fi
            on_etcd=$((on_etcd + 1))
            if works Quorate "$client" "$connection"; then
                on_both=$((on_both + 1))
            else
                echo "FAILED: works on etcd but not on Quorate: ${labels[$client]}, $connection"
                print_output "Quorate.$client.$connection"
                status=1
            fi
        done
        if ! works etcd "$client" One; then
            echo "FAILED: ${labels[$client]} does not work with one endpoint of etcd, so its program is broken"
            status=1
        fi
    done
    echo "$((${#clients[@]} * ${#connections[@]})) cells: $on_etcd work on etcd, and $on_both of those work on Quorate"
    return $status
}

print_output() {
    grep -vE '^\s*(at |$)' "$work/$1.log" | tail -n 5 | cut -c -300 | sed 's/^/    /' || true
}

print_page() {
    cat <<END
<!-- Generated by ci/compatibility/clients.sh. Do not edit. -->
# Tested clients

Each client below runs a put, a transaction, a watch and a lease, and verifies the results. The "maintenance" row runs
\`endpoint status\` and \`defrag\` instead. Every combination is tested on three members of Quorate and on three members
of etcd $REFERENCE_ETCD. See [the programs](../../e2e/chaos/programs/README.md#checks) for the exact steps.

END
    local client connection
    echo "| Client$(printf ' | %s' "${connections[@]}") |"
    echo "|---$(printf '|---%.0s' "${connections[@]}")|"
    for client in "${clients[@]}"; do
        printf '| %s' "${labels[$client]}"
        for connection in "${connections[@]}"; do
            if works etcd "$client" "$connection"; then
                works Quorate "$client" "$connection" && printf ' | yes' || printf ' | FAILS'
            else
                works Quorate "$client" "$connection" && printf ' | Quorate only' || printf ' | n/a'
            fi
        done
        echo ' |'
    done
    cat <<'END'

"yes" means that the combination works on both servers. "n/a" means that it works on neither, because the client or
the proxy does not support it.

| Column | Connection |
|---|---|
| One | One endpoint: `http://127.0.0.1:PORT` |
| Slash | The same URL with a trailing slash |
| Several | The URLs of all three members. For `grpcio`, this is one `ipv4:///A,B,C` target. |
| Name | A host name: `http://localhost:PORT` |
| IPv6 | `http://[::1]:PORT` |
| Unix | A Unix socket: `unix:///PATH` |
| mTLS | `https://127.0.0.1:PORT` with a client certificate, which the member requires |
| Proxy | `quorate grpc-proxy` in front of Quorate, and `etcd grpc-proxy` in front of etcd |

To repeat the test, run `ci/compatibility/clients.sh`. It fails if a combination works only on etcd, or if this page is
out of date.
END
}

main
