// A real control plane: kube-apiserver, kube-controller-manager and kube-scheduler, with kwok in
// place of the kubelets.

package kubernetes

import (
	"flag"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

var (
	nodeCount = flag.Int("nodes", 20, "number of nodes")
	podCount  = flag.Int("pods", 200, "number of pods, rounded up to whole deployments")
	period    = flag.Duration("period", 20*time.Second, "duration of a fault or a round, and the compaction interval")
	waitLimit = flag.Duration("wait", 15*time.Minute, "how long to wait for the cluster to converge")
)

const kubeconfig = `apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority: %q}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`

// Kubelets are independent, so one slow request must not delay the other nodes' leases.
const kwokConfig = `apiVersion: config.kwok.x-k8s.io/v1alpha1
kind: KwokConfiguration
options: {nodeLeaseParallelism: %d, podPlayStageParallelism: 32, nodePlayStageParallelism: 16}
`

type controlPlane struct {
	*store
	api         *apiServer
	controllers []*process // The components that exit when they lose their leader election lease.
	client      *clientset.Clientset
	observer    *observer
}

func startControlPlane(t *testing.T, server build) *controlPlane {
	c := &controlPlane{store: startStore(t, server)}
	var endpoints []string
	for _, m := range c.members {
		endpoints = append(endpoints, m.clientURL())
	}
	files := c.clientTLS()
	c.api = startAPIWith(t, endpoints, "--etcd-compaction-interval="+period.String(),
		"--etcd-cafile="+files.TrustedCAFile, "--etcd-certfile="+files.CertFile, "--etcd-keyfile="+files.KeyFile)
	path := writeFile(t, fmt.Sprintf(kubeconfig, c.api.address, c.api.certificateFile, token))

	// The default rate limits would stretch the scale-up, and leave the store nearly idle.
	flags := []string{"--kubeconfig=" + path, "--secure-port=0", "--kube-api-qps=200", "--kube-api-burst=200"}
	c.controllers = []*process{
		newProcess(t, "controller-manager", "CONTROLLER_MANAGER", flags...),
		newProcess(t, "scheduler", "SCHEDULER", flags...),
	}
	kwok := newProcess(t, "kwok", "KWOK", "--kubeconfig="+path, "--manage-all-nodes", "--cidr=10.128.0.0/12",
		"--node-lease-duration-seconds=40", "--config="+writeFile(t, fmt.Sprintf(kwokConfig, *nodeCount)), "-v=WARN")
	for _, stage := range []string{
		"node/fast/node-initialize", "node/heartbeat-with-lease/node-heartbeat-with-lease",
		"pod/fast/pod-ready", "pod/fast/pod-delete",
	} {
		file := filepath.Join(fromEnvironment(t, "KWOK_STAGES"), stage+".yaml")
		kwok.arguments = append(kwok.arguments, "--config="+file)
	}
	for _, component := range append(c.controllers, kwok) {
		component.start(t)
		t.Cleanup(func() { component.kill(t) })
	}
	t.Cleanup(func() { c.api.kill(t) })

	config, err := clientcmd.BuildConfigFromFlags("", path)
	must(t, err)
	config.QPS, config.ContentType = -1, "application/vnd.kubernetes.protobuf"
	c.client = clientset.NewForConfigOrDie(config)
	c.observer = startObserver(t, c.client)
	return c
}

// restartControllers starts the controllers that have exited, and returns their number.
func (c *controlPlane) restartControllers(t *testing.T) (exited int) {
	for _, controller := range c.controllers {
		if strings.Contains(controller.procFile(t, "status"), "(zombie)") {
			controller.kill(t)
			controller.start(t)
			exited++
		}
	}
	return exited
}

func (p *process) procFile(t *testing.T, name string) string {
	return readFile(t, fmt.Sprintf("/proc/%d/%s", p.running.Process.Pid, name))
}

// metrics maps each series of the API server, with its labels, to its value.
type metrics map[string]float64

func (c *controlPlane) scrape(t *testing.T) metrics {
	text, err := c.api.ask("GET", "/metrics", nil)
	must(t, err)
	all := metrics{}
	for line := range strings.Lines(string(text)) {
		if at := strings.LastIndexByte(line, ' '); at > 0 && line[0] != '#' {
			all[line[:at]] = parseNumber(t, line[at:])
		}
	}
	return all
}

// increase sums the growth since before of the series with this name whose labels contain label.
func (m metrics) increase(before metrics, name, label string) (sum float64) {
	for series, value := range m {
		if strings.HasPrefix(series, name+"{") && strings.Contains(series, label) {
			sum += value - before[series]
		}
	}
	return sum
}

// parseNumber parses the first word of text.
func parseNumber(t *testing.T, text string) float64 {
	number, err := strconv.ParseFloat(strings.Fields(text)[0], 64)
	must(t, err)
	return number
}
