package kubernetes

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	patience = time.Minute
	token    = "of-the-test"
)

type object = map[string]any

// process is a server that can be started again as it was.
type process struct {
	name, program string
	arguments     []string
	log           string
	running       *exec.Cmd
}

func fromEnvironment(t *testing.T, variable string) string {
	value := os.Getenv(variable)
	if value == "" {
		t.Fatalf("%s is not set; run this test through ci/kubernetes.sh", variable)
	}
	return value
}

func newProcess(t *testing.T, name, variable string, arguments ...string) *process {
	program := fromEnvironment(t, variable)
	folder := os.Getenv("LOGS")
	if folder == "" {
		folder = t.TempDir()
	}
	p := &process{name: name, program: program, arguments: arguments, log: filepath.Join(folder, filepath.Base(t.Name())+"-"+name+".log")}
	t.Cleanup(func() {
		if p.running != nil {
			p.stop(t)
		}
		if log, err := os.ReadFile(p.log); err == nil && t.Failed() {
			t.Logf("end of the log of %s:\n%s", name, log[max(0, len(log)-10_000):])
		}
	})
	return p
}

func (p *process) start(t *testing.T) {
	t.Helper()
	log, err := os.OpenFile(p.log, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	p.running = exec.Command(p.program, p.arguments...)
	p.running.Stdout, p.running.Stderr = log, log
	// A test that panics or runs out of time cleans nothing up.
	p.running.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.running.Start(); err != nil {
		t.Fatal(err)
	}
}

// stop wants an orderly end.
func (p *process) stop(t *testing.T) {
	t.Helper()
	late := time.AfterFunc(patience, func() { _ = p.running.Process.Kill() })
	defer late.Stop()
	_ = p.running.Process.Signal(syscall.SIGTERM)
	// etcd gives the signal as the cause of its end.
	if err := p.running.Wait(); err != nil && err.Error() != "signal: terminated" {
		t.Errorf("%s ended with %v", p.name, err)
	}
	p.running = nil
}

func (p *process) kill(t *testing.T) {
	t.Helper()
	if err := p.running.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = p.running.Wait()
	p.running = nil
}

func startMembers(t *testing.T, count int, flags ...string) []*process {
	t.Helper()
	clients, peers := freeAddresses(t, count), freeAddresses(t, count)
	var cluster []string
	for number, peer := range peers {
		cluster = append(cluster, fmt.Sprintf("m%d=http://%s", number, peer))
	}
	var members []*process
	for number := range count {
		client, peer := "http://"+clients[number], "http://"+peers[number]
		name := fmt.Sprintf("m%d", number)
		members = append(members, newProcess(t, name, "STORAGE_SERVER", "--name="+name, "--data-dir="+t.TempDir(),
			"--advertise-client-urls="+client, "--listen-client-urls="+client,
			"--initial-advertise-peer-urls="+peer, "--listen-peer-urls="+peer,
			"--initial-cluster="+strings.Join(cluster, ",")))
	}
	for _, member := range members {
		member.arguments = append(member.arguments, flags...)
		member.start(t)
	}
	return members
}

// leader asks each member for its id and for that of the leader.
func leader(t *testing.T, members []*process) *process {
	t.Helper()
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		for _, member := range members {
			answer, err := http.Post(member.client()+"/v3/maintenance/status", "application/json", strings.NewReader("{}"))
			if err != nil {
				continue
			}
			var status struct {
				Header struct {
					Member string `json:"member_id"`
				}
				Leader string
			}
			err = json.NewDecoder(answer.Body).Decode(&status)
			answer.Body.Close()
			if err == nil && status.Leader != "" && status.Leader == status.Header.Member {
				return member
			}
		}
	}
	t.Fatal("no member leads")
	return nil
}

// client is the URL for clients of a member.
func (p *process) client() string {
	return strings.TrimPrefix(p.arguments[2], "--advertise-client-urls=")
}

type apiServer struct {
	*process
	address, certificateFile string
	client                   http.Client
}

func startAPI(t *testing.T, members []*process) *apiServer {
	t.Helper()
	var storage []string
	for _, member := range members {
		storage = append(storage, member.client())
	}
	// Pods would need an account that only the controller manager makes.
	return startAPIWith(t, storage, "--disable-admission-plugins=ServiceAccount")
}

func startAPIWith(t *testing.T, storage []string, flags ...string) *apiServer {
	t.Helper()
	folder := t.TempDir()
	key, tokens := filepath.Join(folder, "accounts.key"), filepath.Join(folder, "tokens")
	writeKey(t, key)
	if err := os.WriteFile(tokens, []byte(token+",admin,1,system:masters\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	address := freeAddresses(t, 1)[0]
	_, port, _ := net.SplitHostPort(address)
	api := &apiServer{address: address, process: newProcess(t, "api", "API_SERVER",
		"--etcd-servers="+strings.Join(storage, ","),
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port="+port, "--cert-dir="+folder,
		// Loopback addresses cannot be those of a service.
		"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-issuer=https://tests.example", "--service-account-key-file="+key, "--service-account-signing-key-file="+key,
		"--authorization-mode=RBAC", "--token-auth-file="+tokens)}
	api.arguments = append(api.arguments, flags...)
	api.certificateFile = filepath.Join(folder, "apiserver.crt")
	api.start(t)
	certificate := api.certificate(t, api.certificateFile)
	api.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: certificate}, MaxIdleConnsPerHost: 8}
	api.client.Timeout = patience
	api.await(t, "/readyz")
	return api
}

func (api *apiServer) restart(t *testing.T) {
	t.Helper()
	api.stop(t)
	api.start(t)
	api.await(t, "/readyz")
}

// certificate waits for the file that the API server makes at its first start.
func (api *apiServer) certificate(t *testing.T, file string) *x509.CertPool {
	t.Helper()
	pool := x509.NewCertPool()
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		if pem, err := os.ReadFile(file); err == nil && pool.AppendCertsFromPEM(pem) {
			return pool
		}
		if time.Now().After(deadline) {
			t.Fatal("the API server has made no certificate")
		}
	}
}

// await asks until the path is there.
func (api *apiServer) await(t *testing.T, path string) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		answer, err := api.ask("GET", path, nil)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v: %s", path, err, answer)
		}
	}
}

// call wants success. Workers call it, so it does not end the test.
func (api *apiServer) call(t *testing.T, method, path string, body object) {
	t.Helper()
	if answer, err := api.ask(method, path, body); err != nil {
		t.Errorf("%s %s: %v: %s", method, path, err, answer)
	}
}

// ask tries again while the API server's cache is not ready and after errors of its storage, as controllers do. Then a
// repeated call may find that the first one took effect.
func (api *apiServer) ask(method, path string, body object) ([]byte, error) {
	var content []byte
	if body != nil {
		var err error
		if content, err = json.Marshal(body); err != nil {
			return nil, err
		}
	}
	done := map[string]int{"POST": http.StatusConflict, "DELETE": http.StatusNotFound}[method]
	repeated := false
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		status, answer, err := api.send(method, path, content)
		if err != nil || status < 300 || repeated && status == done {
			return answer, err
		}
		if status < 500 && status != http.StatusTooManyRequests || time.Now().After(deadline) {
			return answer, fmt.Errorf("status %d", status)
		}
		repeated = true
	}
}

func (api *apiServer) send(method, path string, content []byte) (int, []byte, error) {
	request, err := http.NewRequest(method, "https://"+api.address+path, bytes.NewReader(content))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := api.client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	return response.StatusCode, answer, err
}

// listAs gives the objects of all kinds, each as JSON with its keys in order.
func (api *apiServer) listAs(t *testing.T, query string) map[string]string {
	t.Helper()
	objects := map[string]string{}
	for _, kind := range kinds {
		for next := ""; ; {
			answer, err := api.ask("GET", kind.path+"?"+query+"&continue="+url.QueryEscape(next), nil)
			if err != nil {
				t.Fatalf("%s: %v: %s", kind.path, err, answer)
			}
			var list struct {
				Metadata struct{ Continue string }
				Items    []object
			}
			if err := json.Unmarshal(answer, &list); err != nil {
				t.Fatal(err)
			}
			for _, item := range list.Items {
				content, err := json.Marshal(item)
				if err != nil {
					t.Fatal(err)
				}
				objects[fmt.Sprintf("%s/%v", kind.path, item["metadata"].(object)["name"])] = string(content)
			}
			if next = list.Metadata.Continue; next == "" {
				break
			}
		}
	}
	return objects
}

func writeKey(t *testing.T, file string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
}

func freeAddresses(t *testing.T, count int) []string {
	t.Helper()
	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// text is as long as objects of Kubernetes are, up to some kilobytes.
func text(number int) string {
	return strings.Repeat(fmt.Sprintf("%08d", number), 1+number*7%1000)
}
