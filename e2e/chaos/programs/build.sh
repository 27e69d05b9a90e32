#!/usr/bin/env bash
# Lints and builds the client programs. The commands go to target/chaos-programs/bin, and need no
# package manager at run time. See README.md.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
source ci/lib/tools.sh
out=$PWD/target/chaos-programs

usage() {
    echo "Usage: $0 LANGUAGE...   (go, older_go, etcdctl, java, node, python or rust)" >&2
    exit 2
}

# Writes bin/$1, a script that runs the remaining arguments followed by its own.
launcher() {
    local path=$out/bin/$1
    shift
    printf '#!/usr/bin/env bash\nexec %s"$@"\n' "$(printf '%q ' "$@")" >"$path"
    chmod +x "$path"
}

build_go() {
    cd "$here/go"
    gofmt -d . | diff /dev/null -
    go_compile build -buildvcs=false -o "$out/bin/mistakes" ./mistakes
    go_compile build -buildvcs=false -o "$out/bin/go-workload" ./workload
    go_compile vet ./...
}

# Builds the same workload with each module file in go/older.
build_older_go() {
    local module version build
    for module in "$here"/go/older/*; do
        version=${module##*/}
        build=$out/go/$version
        rm -rf "$build"
        mkdir -p "$build"
        cd "$build"
        cp -r "$module"/go.{mod,sum} "$here"/go/{settings,workload} .
        # The packages had other paths before 3.5.
        [[ $version != 3.4.* ]] || sed -i 's|etcd/client/v3|etcd/clientv3|; s|etcd/client/pkg/v3|etcd/pkg|' ./*/*.go
        go_compile build -buildvcs=false -o "$out/bin/go-$version-workload" ./workload
    done
}

# Unpacks Debian's package. Installing it would put an old etcdctl on the PATH of other tests.
build_etcdctl() {
    local build=$out/etcdctl
    mkdir -p "$build"
    cd "$build"
    if [ ! -x usr/bin/etcdctl ]; then
        apt-get download -qq etcd-client || { apt-get update -qq && apt-get download -qq etcd-client; }
        dpkg-deb --extract etcd-client_*.deb .
    fi
    launcher etcdctl-check "$here/etcdctl/check.sh" "$build/usr/bin/etcdctl" keys
    launcher etcdctl-maintenance-check "$here/etcdctl/check.sh" "$build/usr/bin/etcdctl" maintenance
}

build_java() {
    local version build
    debian_tool javac default-jdk-headless
    debian_tool mvn maven
    for version in ${JETCD_VERSIONS:-0.8.2 0.8.5 0.8.6}; do
        build=$out/java/$version
        rm -rf "$build"
        mvn --batch-mode --quiet --file "$here/java/pom.xml" dependency:copy-dependencies \
            -Djetcd.version="$version" -DoutputDirectory="$build/lib"
        javac -Xlint:all -Werror -cp "$build/lib/*" -d "$build/classes" "$here/java/Workload.java"
        # A run is too short for the optimizing compiler or a parallel collector to pay off.
        launcher "jetcd-$version-workload" java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC \
            -cp "$build/classes:$build/lib/*" Workload
    done
}

build_node() {
    debian_tool npm npm
    mkdir -p "$out/node"
    cd "$out/node"
    cp "$here"/node/{package.json,package-lock.json,tsconfig.json,workload.ts} .
    npm ci --silent --ignore-scripts --no-audit --no-fund
    node_modules/.bin/tsc
    launcher node-workload node "$out/node/workload.js"
}

build_python() {
    local build=$out/python
    python3 -c 'import ensurepip' 2>/dev/null ||
        { apt-get update -qq && apt-get install -y -qq python3-venv >/dev/null; }
    [ -x "$build/venv/bin/pip" ] || python3 -m venv "$build/venv"
    cd "$build"
    cp "$here"/python/* .
    venv/bin/pip install --quiet --disable-pip-version-check --requirement requirements.txt
    venv/bin/ruff format --quiet --diff ./*.py
    venv/bin/ruff check --quiet ./*.py
    venv/bin/mypy --no-error-summary ./*.py
    launcher pyetcd-workload "$build/venv/bin/python" "$build/pyetcd_workload.py"
    launcher etcd3gw-workload "$build/venv/bin/python" "$build/etcd3gw_workload.py"
}

build_rust() {
    debian_tool "${PROTOC:-protoc}" protobuf-compiler
    cd "$here/rust"
    cargo fmt --check
    cargo build --quiet --locked --target-dir "$out/rust"
    install "$out/rust/debug/rust-workload" "$out/bin"
    cargo clippy --quiet --locked --all-targets --target-dir "$out/rust" -- -D warnings
}

[ $# -gt 0 ] || usage
for language; do
    declare -F "build_$language" >/dev/null || usage
done
mkdir -p "$out/bin"
for language; do
    "build_$language"
done
