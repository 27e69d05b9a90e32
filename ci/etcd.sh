#!/usr/bin/env bash
# Prints where etcd of a version is, such as 3.6.17; builds it first from its Go modules unless that is done. Needs Go.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/tools.sh

version=${1:?a version of etcd}
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}/etcd/$version")
if [ ! -x "$folder/etcd" ]; then
    mkdir -p "$folder"
    cd "$folder"
    rm -f go.mod go.sum
    # As a dependency: its own module has replacements, with which `go install` refuses it.
    printf '//go:build tools\npackage tools\nimport _ "go.etcd.io/etcd/server/v3"\n' >tools.go
    {
        go mod init etcd-of-some-version
        go get "go.etcd.io/etcd/server/v3@v$version"
        go_compile build -o etcd.new go.etcd.io/etcd/server/v3
    } >build.log 2>&1 || {
        tail -20 build.log >&2
        exit 1
    }
    mv etcd.new etcd
fi
echo "$folder/etcd"
