// Runs etcd's robustness tests with the faults that need no gofail. etcd's exploratory test skips
// every scenario on a binary without gofail, so this file chooses the scenarios instead.
//
// ../etcd-suites.sh adds etcd's robustness/main_test.go to this package with `go -overlay`. That
// file has testRobustness, which sends the traffic, injects the fault and validates the history.
package robustness

import (
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

func TestKill(t *testing.T)             { runFault(t, failpoint.KillFailpoint) }
func TestBlackhole(t *testing.T)        { runFault(t, failpoint.BlackholePeerNetwork) }
func TestDelay(t *testing.T)            { runFault(t, failpoint.DelayPeerNetwork) }
func TestDrop(t *testing.T)             { runFault(t, failpoint.DropPeerNetwork) }
func TestReplace(t *testing.T)          { runFault(t, failpoint.MemberReplace) }
func TestDowngrade(t *testing.T)        { runFault(t, failpoint.MemberDowngrade) }
func TestDowngradeUpgrade(t *testing.T) { runFault(t, failpoint.MemberDowngradeUpgrade) }

func TestRegressions(t *testing.T) {
	e2e.BeforeTest(t)
	for _, scenario := range scenarios.Regression(t) {
		// This fault waits until a member lags enough for --snapshot-count to force a snapshot.
		// Quorate ignores that flag. The blackhole also spares the connections that the member
		// opens, and the member may never lag.
		if scenario.Failpoint == failpoint.BlackholeUntilSnapshot {
			scenario.Failpoint = failpoint.BlackholePeerNetwork
		}
		if !scenario.Cluster.GoFailEnabled {
			run(t, scenario)
		}
	}
}

// runFault injects a fault into three members, once under each kind of traffic.
func runFault(t *testing.T, fault failpoint.Failpoint) {
	e2e.BeforeTest(t)
	scenario := scenarios.TestScenario{
		Failpoint: fault,
		Cluster: *e2e.NewConfig(
			e2e.WithPeerProxy(true),
			e2e.WithIsPeerTLS(true), // The framework's peer proxy requires TLS.
			e2e.WithWatchProcessNotifyInterval(100*time.Millisecond),
		),
		Profile: traffic.Profile{
			KeyValue:   &traffic.KeyValueMedium,
			Watch:      &traffic.WatchDefault,
			Compaction: &traffic.CompactionDefault,
		},
	}
	scenario.Name, scenario.Traffic = "Leases", traffic.EtcdPutDeleteLease
	run(t, scenario)
	scenario.Name, scenario.Traffic = "Kubernetes", traffic.Kubernetes
	run(t, scenario)
}

func run(t *testing.T, scenario scenarios.TestScenario) {
	t.Run(scenario.Name, func(t *testing.T) {
		logger := zaptest.NewLogger(t)
		scenario.Cluster.Logger = logger
		cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(&scenario.Cluster))
		if err != nil {
			t.Fatal(err)
		}
		defer forcestopCluster(cluster)
		if err := failpoint.Validate(cluster, scenario.Failpoint, scenario.Profile); err != nil {
			t.Fatal(err)
		}
		testRobustness(t.Context(), t, logger, scenario, cluster)
	})
}
