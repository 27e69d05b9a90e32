#!/usr/bin/env bash
# Lints and builds the client programs. The commands go to target/chaos-programs/bin, and need no
# package manager at run time. See README.md.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
source ci/lib/tools.sh
out=$PWD/target/chaos-programs

usage() {
    echo "Usage: $0 LANGUAGE...   (go, java, node, python or rust)" >&2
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

build_java() {
    local version build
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
    mkdir -p "$out/node"
    cd "$out/node"
    cp "$here"/node/{package.json,package-lock.json,tsconfig.json,workload.ts} .
    npm ci --silent --ignore-scripts --no-audit --no-fund
    node_modules/.bin/tsc
    launcher node-workload node "$out/node/workload.js"
}

build_python() {
    local build=$out/python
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
    if ! command -v "${PROTOC:-protoc}" >/dev/null; then
        apt-get update -qq && apt-get install -y -qq protobuf-compiler >/dev/null
    fi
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
