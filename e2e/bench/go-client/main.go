// Command go-client holds watches, locks and leases through etcd's Go client during a fault, and
// then reports which of them still work. `quorate-bench availability --survival` runs it.
//
// It prints "ready" once all state is in place. SIGUSR1 announces the start of the fault, and
// SIGUSR2 the cluster's recovery. It then prints one JSON outcome per client and item, and exits.
//
// With -load, it measures throughput and latency instead, for `quorate-bench compare --go-client`.
// With -nodes, it emulates the API servers of a Kubernetes cluster, for `quorate-bench kubernetes`.
// With -traffic, it sends the traffic of a scenario, for `quorate-sim-real calibrate`.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// An item that does not work this long after the cluster's recovery is lost. The limit exceeds
	// the backoff that gRPC reconnections and TCP retransmissions reach during a fault.
	verifyTimeout  = 30 * time.Second
	attemptTimeout = 3 * time.Second
	retryDelay     = 200 * time.Millisecond
)

var (
	endpointList = flag.String("endpoints", "", "comma-separated client URLs of all members")
	password     = flag.String("password", "", "the password of root, if auth is enabled")
	prefix       = flag.String("prefix", "", "a key prefix that no other process uses")
	caFile       = flag.String("cacert", "", "the CA certificate, for mutual TLS")
	certFile     = flag.String("cert", "", "the client's certificate, for mutual TLS")
	keyFile      = flag.String("key", "", "the client's private key, for mutual TLS")
	apiServer    = flag.Bool("api-server", false, "let the clients with one endpoint also act like kube-apiserver")
	bulk         = flag.String("bulk", "", "a workload that saturates a link: fan-out or large-reads")
	bulkMember   = flag.Int("bulk-member", 0, "the index of the member that serves -bulk")
	load         = flag.String("load", "", "a workload to measure: get, put, read-modify-write or renewal")
	connections  = flag.Int("connections", 1, "the clients of -load, each with a connection to every endpoint")
	workers      = flag.Int("workers", 1, "the requests that -load keeps in flight")
	loadDuration = flag.Duration("duration", time.Second, "the duration of -load")
)

// A check verifies after the fault that an item still works.
type check func(context.Context) error

// A loss is an error with a size, such as a number of failed requests. Other errors have size 1.
type loss struct {
	error
	size int
}

// A client holds one of every item.
type client struct {
	*clientv3.Client
	prefix string
	// The index of the member on which the client opened its streams.
	member       int
	allEndpoints bool
	checks       map[string]check
}

type outcome struct {
	Version      string `json:"version"`
	Member       int    `json:"member"`
	AllEndpoints bool   `json:"all_endpoints"`
	Item         string `json:"item"`
	Error        string `json:"error,omitempty"`
	Size         int    `json:"size,omitempty"`
}

func main() {
	flag.Parse()
	if *traffic {
		runTraffic()
		return
	}
	if *endpointList == "" || *prefix == "" {
		log.Fatal("set -endpoints and -prefix")
	}
	endpoints := strings.Split(*endpointList, ",")
	if *load != "" {
		runLoad(endpoints)
		return
	}
	if *nodeCount > 0 {
		runControlPlane(endpoints)
		return
	}
	faultStarted, faultEnded := notified(syscall.SIGUSR1), notified(syscall.SIGUSR2)

	busyKey := *prefix + "/busy"
	go keepBusy(connect(endpoints), busyKey)
	clients := make([]*client, 2*len(endpoints))
	var group sync.WaitGroup
	for i := range clients {
		c := &client{prefix: fmt.Sprintf("%s/%d/", *prefix, i), member: i / 2, allEndpoints: i%2 == 1}
		clients[i] = c
		group.Go(func() { c.start(endpoints, busyKey) })
	}
	group.Wait()
	var pinned []*client
	for _, c := range clients {
		if !c.allEndpoints {
			pinned = append(pinned, c)
		}
	}
	if *bulk != "" {
		pinned[*bulkMember].startBulk(*bulk, faultStarted, faultEnded)
	}
	if *apiServer {
		for _, c := range pinned {
			c.startAPIServer(busyKey, faultEnded)
		}
		pinned[0].checks["lease-expiry"] = pinned[0].startAbandonedLease(pinned)
	}
	fmt.Println("ready")

	<-faultStarted.Done()
	for _, c := range clients {
		c.checks["writes"] = c.startWrites(faultEnded)
	}
	<-faultEnded.Done()
	ctx, cancel := context.WithTimeout(context.Background(), verifyTimeout)
	defer cancel()
	for _, c := range clients {
		for item, verify := range c.checks {
			group.Go(func() { c.report(item, verify(ctx)) })
		}
	}
	group.Wait()
}

// start opens all streams on the client's member. Only then does the client learn of the other
// endpoints, because round-robin balancing would leave the streams' placement to chance.
func (c *client) start(endpoints []string, busyKey string) {
	c.Client = connect(endpoints[c.member : c.member+1])
	c.checks = map[string]check{}
	c.checks["quiet-watch"] = c.startQuietWatch()
	c.checks["busy-watch"], c.checks["uninterrupted-watch"] = c.startBusyWatch(busyKey)
	c.checks["lock"], c.checks["lock-waiter"] = c.startLock()
	c.checks["election-leader"], c.checks["election-standby"] = c.startElection()
	c.checks["short-leases"] = c.startShortLeases()
	if c.allEndpoints {
		c.SetEndpoints(endpoints...)
	}
}

// startAPIServer adds the items of a client that has only one endpoint, like kube-apiserver.
func (c *client) startAPIServer(busyKey string, running context.Context) {
	c.checks["leader-watch"] = c.startLeaderWatch(busyKey)
	c.checks["leader-keep-alive"] = c.startLeaderKeepAlive()
	c.checks["lists"] = c.startLists(running)
	c.checks["transactions"] = c.startTransactions(running)
}

func (c *client) report(item string, err error) {
	result := outcome{Version: version.Version, Member: c.member, AllEndpoints: c.allEndpoints, Item: item}
	if err != nil {
		result.Error, result.Size = err.Error(), lossSize(err)
	}
	fmt.Println(string(must(json.Marshal(result))))
}

func lossSize(err error) int {
	if err == nil {
		return 0
	}
	if sized, isSized := errors.AsType[loss](err); isSized {
		return sized.size
	}
	return 1
}

// all combines checks into one that runs them concurrently, and returns the first error.
func all(checks ...check) check {
	return func(ctx context.Context) error {
		results := make(chan error, len(checks))
		for _, verify := range checks {
			go func() { results <- verify(ctx) }()
		}
		for range checks {
			if err := <-results; err != nil {
				return err
			}
		}
		return nil
	}
}

// put writes a key, and returns the revision.
func (c *client) put(ctx context.Context, key string) (int64, error) {
	response, err := retry(ctx, func(ctx context.Context) (*clientv3.PutResponse, error) {
		return c.Put(ctx, key, "")
	})
	if err != nil {
		return 0, fmt.Errorf("cannot write: %w", err)
	}
	return response.Header.Revision, nil
}

func connect(endpoints []string) *clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}
	if *password != "" {
		config.Username, config.Password = "root", *password
	}
	if *caFile != "" {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(must(os.ReadFile(*caFile))) {
			log.Fatalf("%s has no certificate; set -cacert to a PEM file", *caFile)
		}
		identity := must(tls.LoadX509KeyPair(*certFile, *keyFile))
		config.TLS = &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}}
	}
	return must(clientv3.New(config))
}

// retry repeats an idempotent request until it succeeds or ctx ends.
func retry[T any](ctx context.Context, request func(context.Context) (T, error)) (T, error) {
	for {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		response, err := request(attempt)
		cancel()
		if err == nil || !sleep(ctx, retryDelay) {
			return response, err
		}
	}
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// notified returns a context that ends when the process receives the signal.
func notified(number os.Signal) context.Context {
	ctx, _ := signal.NotifyContext(context.Background(), number)
	return ctx
}

// must exits on an error. An error before the fault says nothing about survival.
func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		log.Fatalf("cannot set up the clients: %v", err)
	}
}
