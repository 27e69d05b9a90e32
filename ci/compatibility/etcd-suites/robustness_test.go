// Runs etcd's robustness tests with the faults that need no gofail. etcd's exploratory test skips
// every scenario on a binary without gofail, so this file chooses the scenarios instead.
//
// ../etcd-suites.sh adds etcd's robustness/main_test.go to this package with `go -overlay`. That
// file has testRobustness, which sends the traffic, injects the fault and validates the history.
package robustness

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	health "google.golang.org/grpc/health/grpc_health_v1"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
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
		if scenario.Failpoint == failpoint.BlackholePeerNetwork {
			scenario.Failpoint = partition{scenario.Failpoint}
		}
		testRobustness(t.Context(), t, logger, scenario, cluster)
	})
}

// partition is a fault that ends only when every member reports SERVING again. The suite checks
// gRPC health as soon as a fault ends. etcd reports SERVING even without a quorum, whereas Quorate
// must first hear from a leader.
type partition struct{ failpoint.Failpoint }

const (
	// The partition lasts one election timeout, so a member may notice it only afterward.
	detectionTime = 2 * time.Second
	// A blackhole corrupts the peer streams, so a member may have to time out and reconnect.
	recoveryTimeout = 30 * time.Second
)

func (fault partition) Inject(
	ctx context.Context, t *testing.T, logger *zap.Logger, cluster *e2e.EtcdProcessCluster,
	baseTime time.Time, ids identity.Provider,
) ([]report.ClientReport, error) {
	reports, err := fault.Failpoint.Inject(ctx, t, logger, cluster, baseTime, ids)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	start := time.Now()
	time.Sleep(detectionTime)
	for _, endpoint := range cluster.EndpointsGRPC() {
		if err := waitUntilServing(ctx, endpoint); err != nil {
			return nil, fmt.Errorf("%s does not serve after the partition: %w", endpoint, err)
		}
	}
	t.Logf("All members serve %v after the partition", time.Since(start))
	return reports, nil
}

func waitUntilServing(ctx context.Context, endpoint string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer client.Close()
	updates, err := health.NewHealthClient(client.ActiveConnection()).Watch(ctx, &health.HealthCheckRequest{})
	if err != nil {
		return err
	}
	for {
		update, err := updates.Recv()
		if err != nil || update.Status == health.HealthCheckResponse_SERVING {
			return err
		}
	}
}
