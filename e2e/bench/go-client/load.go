package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	loadValueBytes = 256
	loadLeaseTTL   = 600
	// The time for connecting before the load, and for the last responses after it.
	loadGrace = time.Minute
)

// A workload prepares one worker, and returns the function that sends its next request.
type workload func(ctx context.Context, client *clientv3.Client, key string) func() error

var workloads = map[string]workload{
	"get":               prepareGet,
	"put":               preparePut,
	"read-modify-write": prepareReadModifyWrite,
	"renewal":           prepareRenewal,
}

var loadValue = strings.Repeat("v", loadValueBytes)

type loadResult struct {
	Requests   int     `json:"requests"`
	Seconds    float64 `json:"seconds"`
	P50Millis  float64 `json:"p50_ms"`
	P99Millis  float64 `json:"p99_ms"`
	CPUSeconds float64 `json:"cpu_seconds"`
}

// runLoad keeps one request per worker in flight (closed loop), and exits if any request fails. It
// prints "ready" as the load starts, and a loadResult as it ends.
func runLoad(endpoints []string) {
	prepare, isKnown := workloads[*load]
	if !isKnown || *connections < 1 || *workers < 1 {
		log.Fatal("set -load to a known workload, and -connections and -workers to at least 1")
	}
	ctx, cancel := context.WithTimeout(context.Background(), *loadDuration+loadGrace)
	defer cancel()
	clients := make([]*clientv3.Client, *connections)
	for i := range clients {
		clients[i] = connect(endpoints)
		// Round-robin balancing takes these requests to every member, which opens the connections.
		for range endpoints {
			must(clients[i].Get(ctx, *prefix))
		}
	}
	requests := make([]func() error, *workers)
	var group sync.WaitGroup
	for i := range requests {
		group.Go(func() { requests[i] = prepare(ctx, clients[i%len(clients)], fmt.Sprint(*prefix, "/", i)) })
	}
	group.Wait()

	fmt.Println("ready")
	started, cpu := time.Now(), cpuTime()
	latencies := make([][]time.Duration, len(requests))
	for i, request := range requests {
		group.Go(func() { latencies[i] = repeatUntil(started.Add(*loadDuration), request) })
	}
	group.Wait()
	elapsed, cpu := time.Since(started), cpuTime()-cpu
	fmt.Println(string(must(json.Marshal(summarize(slices.Concat(latencies...), elapsed, cpu)))))
}

// repeatUntil sends at least one request, and returns the latencies.
func repeatUntil(deadline time.Time, request func() error) (latencies []time.Duration) {
	for sent := time.Now(); len(latencies) == 0 || sent.Before(deadline); {
		if err := request(); err != nil {
			log.Fatalf("a request of the %s workload failed: %v", *load, err)
		}
		received := time.Now()
		latencies = append(latencies, received.Sub(sent))
		sent = received
	}
	return latencies
}

func summarize(latencies []time.Duration, elapsed, cpu time.Duration) loadResult {
	slices.Sort(latencies)
	percentile := func(percent int) float64 {
		return 1000 * latencies[len(latencies)*percent/100].Seconds()
	}
	return loadResult{len(latencies), elapsed.Seconds(), percentile(50), percentile(99), cpu.Seconds()}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	succeed(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func prepareGet(ctx context.Context, client *clientv3.Client, key string) func() error {
	must(client.Put(ctx, key, loadValue))
	return func() error {
		_, err := client.Get(ctx, key)
		return err
	}
}

func preparePut(ctx context.Context, client *clientv3.Client, key string) func() error {
	return func() error {
		_, err := client.Put(ctx, key, loadValue)
		return err
	}
}

// prepareReadModifyWrite counts a get and the following transaction as one request.
func prepareReadModifyWrite(ctx context.Context, client *clientv3.Client, key string) func() error {
	must(client.Put(ctx, key, loadValue))
	return func() error {
		read, err := client.Get(ctx, key)
		if err != nil {
			return err
		}
		if len(read.Kvs) == 0 {
			return errors.New("the key is missing")
		}
		isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", read.Kvs[0].ModRevision)
		written, err := client.Txn(ctx).If(isUnchanged).Then(clientv3.OpPut(key, loadValue)).Commit()
		if err == nil && !written.Succeeded {
			return errors.New("the read was stale")
		}
		return err
	}
}

// prepareRenewal uses a stream directly, because the client library paces its own renewals.
func prepareRenewal(ctx context.Context, client *clientv3.Client, _ string) func() error {
	request := &pb.LeaseKeepAliveRequest{ID: int64(must(client.Grant(ctx, loadLeaseTTL)).ID)}
	stream := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))
	return func() error {
		if err := stream.Send(request); err != nil {
			return err
		}
		response, err := stream.Recv()
		if err == nil && response.TTL != loadLeaseTTL {
			return fmt.Errorf("the lease has a TTL of %d s", response.TTL)
		}
		return err
	}
}
