#!/usr/bin/env bash
# Prints the path of an etcd binary, which the first call builds from its Go modules. Needs Go.
# Usage: ci/etcd.sh VERSION [etcdctl] [etcdutl]. The named tools are built into the same directory.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

version=${1:?usage: ci/etcd.sh VERSION [etcdctl] [etcdutl]}
directory=$(realpath -m "${CARGO_TARGET_DIR:-target}/etcd/$version")
mkdir -p "$directory"
cd "$directory"
for binary in etcd "${@:2}"; do
    [ ! -x "$binary" ] || continue
    module=go.etcd.io/etcd/$binary/v3
    [ "$binary" != etcd ] || module=go.etcd.io/etcd/server/v3
    rm -f go.mod go.sum
    # `go install` rejects modules with replace directives, so this builds it as a dependency.
    printf '//go:build tools\npackage tools\nimport _ "%s"\n' "$module" >tools.go
    {
        go mod init etcd-of-some-version &&
            go get "$module@v$version" &&
            go_compile build -o "$binary.new" "$module"
    } >build.log 2>&1 || {
        tail -20 build.log >&2
        exit 1
    }
    mv "$binary.new" "$binary"
done
echo "$directory/etcd"
