// The store of the control plane: three members with kubeadm's flags and certificates. Each member
// has its own network namespace, and the test's namespace routes between them.

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

const kubeadmConfig = `apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: %q}
nodeRegistration: {name: %q, criSocket: "unix:///unused"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: %q
certificatesDir: %q
etcd:
  local:
    dataDir: %q
    serverCertSANs: &members [10.77.0.2, 10.77.1.2, 10.77.2.2]
    peerCertSANs: *members
`

const initialCluster = "--initial-cluster=m0=https://10.77.0.2:2380,m1=https://10.77.1.2:2380,m2=https://10.77.2.2:2380"

// build is a server binary, with the flags that it gets in addition to kubeadm's.
type build struct {
	variable string // The environment variable with the binary's path.
	flags    []string
}

type member struct {
	*process
	ip, dataDir  string
	kubeadmFlags []string
	etcd         *clientv3.Client
}

type store struct {
	members []*member
	pki     string
}

func startStore(t *testing.T, server build) *store {
	s := &store{pki: t.TempDir()}
	for number := range 3 {
		name := fmt.Sprintf("m%d", number)
		m := &member{ip: addHost(t, name, number), dataDir: filepath.Join(t.TempDir(), "data")}
		m.process = newProcess(t, name, "NSENTER")
		m.kubeadmFlags = s.runKubeadm(t, m)
		m.install(t, server)
		s.members = append(s.members, m)
	}
	for _, m := range s.members {
		m.start(t)
		m.etcd = s.connect(t, m)
	}
	s.awaitHealthy(t)
	return s
}

// addHost creates a network namespace, and returns its address.
func addHost(t *testing.T, name string, number int) string {
	subnet := fmt.Sprintf("10.77.%d", number)
	ip(t, "netns add %s", name)
	ip(t, "link add %s type veth peer name eth0 netns %[1]s", name)
	t.Cleanup(func() {
		ip(t, "link delete %s", name)
		ip(t, "netns delete %s", name)
	})
	ip(t, "address add %s.1/24 dev %s", subnet, name)
	ip(t, "link set %s up", name)
	ip(t, "-n %s address add %s.2/24 dev eth0", name, subnet)
	ip(t, "-n %s link set eth0 up", name)
	ip(t, "-n %s link set lo up", name)
	ip(t, "-n %s route add default via %s.1", name, subnet)
	return subnet + ".2"
}

// runKubeadm creates any missing certificates, and returns the flags of the member's static pod.
func (s *store) runKubeadm(t *testing.T, m *member) []string {
	kubeadm, output := fromEnvironment(t, "KUBEADM"), t.TempDir()
	version := run(t, kubeadm, "version", "--output=short")
	config := "--config=" + writeFile(t, fmt.Sprintf(kubeadmConfig, m.ip, m.name, version, s.pki, m.dataDir))
	if len(s.members) == 0 {
		for _, name := range []string{"etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client"} {
			run(t, kubeadm, "init", "phase", "certs", name, config)
		}
	}
	t.Setenv("KUBEADM_INIT_DRYRUN_DIR", output)
	run(t, kubeadm, "init", "phase", "etcd", "local", "--dry-run", config)
	var pod corev1.Pod
	must(t, yaml.Unmarshal([]byte(readFile(t, filepath.Join(output, "etcd.yaml"))), &pod))
	return append(pod.Spec.Containers[0].Command[1:], initialCluster)
}

func (s *store) clientTLS() transport.TLSInfo {
	return transport.TLSInfo{
		TrustedCAFile: filepath.Join(s.pki, "etcd/ca.crt"),
		CertFile:      filepath.Join(s.pki, "apiserver-etcd-client.crt"),
		KeyFile:       filepath.Join(s.pki, "apiserver-etcd-client.key"),
	}
}

func (s *store) connect(t *testing.T, m *member) *clientv3.Client {
	config, err := s.clientTLS().ClientConfig()
	must(t, err)
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.clientURL()}, TLS: config, Logger: zap.NewNop()})
	must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// awaitHealthy waits until every member is a voter that serves linearizable reads, and returns the
// leader and a follower.
func (s *store) awaitHealthy(t *testing.T) (leader, follower *member) {
	t.Helper()
	eventually(t, "a healthy store", func(ctx context.Context) error {
		leader = nil
		for _, m := range s.members {
			m.etcd.ActiveConnection().ResetConnectBackoff()
			if _, err := m.etcd.Get(ctx, "health"); err != nil {
				return fmt.Errorf("%s: %w", m.name, err)
			}
			status, err := m.etcd.Status(ctx, m.clientURL())
			if err != nil || status.IsLearner || len(status.Errors) > 0 {
				return fmt.Errorf("%s: %v, %w", m.name, status, err)
			}
			if status.Leader == status.Header.MemberId {
				leader = m
			} else {
				follower = m
			}
		}
		if leader == nil {
			return errors.New("no leader")
		}
		return nil
	})
	return leader, follower
}

// install selects the binary for the member's next start.
func (m *member) install(t *testing.T, server build) {
	command := []string{"--net=/run/netns/" + m.name, fromEnvironment(t, server.variable)}
	m.arguments = slices.Concat(command, m.kubeadmFlags, server.flags)
}

func (m *member) clientURL() string { return "https://" + m.ip + ":2379" }

func (m *member) peerURL() string { return "https://" + m.ip + ":2380" }

// eventually retries until attempt succeeds. The limit allows for a full-size scale-up on two cores.
func eventually(t *testing.T, what string, attempt func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(*waitLimit); ; time.Sleep(500 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %v", what, err)
		}
	}
}

func ip(t *testing.T, format string, values ...any) {
	t.Helper()
	run(t, "ip", strings.Fields(fmt.Sprintf(format, values...))...)
}

func run(t *testing.T, program string, arguments ...string) string {
	t.Helper()
	output, err := exec.Command(program, arguments...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v: %s", program, arguments, err, output)
	}
	return strings.TrimSpace(string(output))
}

func writeFile(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "config.yaml")
	must(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func readFile(t *testing.T, path string) string {
	content, err := os.ReadFile(path)
	must(t, err)
	return string(content)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
