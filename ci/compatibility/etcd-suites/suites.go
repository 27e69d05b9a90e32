//go:build tools

// The imports keep the suites' dependencies in go.mod and go.sum.
package robustness

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
	_ "go.etcd.io/etcd/tests/v3/robustness"
)
