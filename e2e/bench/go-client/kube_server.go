package main

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// kube-apiserver's default is an hour. A short TTL makes leases expire during a trial.
	eventTTL = 30 * time.Second
	// Like kube-apiserver, share a lease for 5 % of the TTL, between at most 1,000 objects.
	leaseReuseTime    = eventTTL / 20
	leaseReuseObjects = 1000
	// An API server rejoins once its watches are this close, which leaves room below the lag limit.
	caughtUpLag = 250 * time.Millisecond
)

type serverState int

const (
	serving serverState = iota
	// The API server gets no writes, and its watches may fail.
	memberDown
	// The member is back. The API server gets no writes, and its watches may lag.
	catchingUp
)

// A kubeAPIServer has one connection to one member, which carries all its requests and watches.
type kubeAPIServer struct {
	*clientv3.Client
	// The client's own gRPC stub, which sends a request without first copying keys and values.
	kv    pb.KVClient
	queue chan write

	// Guarded by the control plane's mutex.
	state   serverState
	watches []*cacheWatch
	writers int
	// The requests that are queued or in flight.
	pending int

	lease sharedLease
}

type sharedLease struct {
	sync.Mutex
	id      int64
	granted time.Time
	objects int
}

func newKubeAPIServer(endpoint string) *kubeAPIServer {
	client := connect([]string{endpoint})
	return &kubeAPIServer{Client: client, kv: clientv3.RetryKVClient(client), queue: make(chan write, maxQueuedWrites)}
}

// route returns the first API server from this index on that is serving, as a load balancer would,
// or nil. The caller holds the mutex.
func (p *controlPlane) route(index int) *kubeAPIServer {
	for offset := range p.servers {
		if server := p.servers[(index+offset)%len(p.servers)]; server.state == serving {
			return server
		}
	}
	return nil
}

// leave takes an API server out of service, before its member is stopped.
func (p *controlPlane) leave(server *kubeAPIServer) {
	p.setState(server, memberDown)
	p.waitUntil(func() bool { return server.pending == 0 })
}

// rejoin puts an API server back into service, once its watches have caught up.
func (p *controlPlane) rejoin(server *kubeAPIServer) {
	for isConnected := false; !isConnected; {
		server.ActiveConnection().ResetConnectBackoff()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_, err := server.currentRevision(ctx)
		cancel()
		isConnected = err == nil
	}
	p.setState(server, catchingUp)
	p.waitUntil(func() bool { return server.backlogAge(sinceStart()) < caughtUpLag })
	p.setState(server, serving)
}

func (p *controlPlane) setState(server *kubeAPIServer, state serverState) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	server.state = state
	for _, w := range server.watches {
		w.lastProgress = sinceStart()
	}
}

// backlogAge returns the age of the oldest acknowledged write that a watch has yet to deliver, or 0.
func (s *kubeAPIServer) backlogAge(now time.Duration) (age time.Duration) {
	for _, w := range s.watches {
		age = max(age, w.backlogAge(now))
	}
	return age
}

func (s *kubeAPIServer) currentRevision(ctx context.Context) (int64, error) {
	response, err := retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return s.Get(ctx, compactionKey)
	})
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// eventLease returns the lease for a new Event object.
func (s *kubeAPIServer) eventLease(ctx context.Context) (int64, error) {
	lease := &s.lease
	lease.Lock()
	defer lease.Unlock()
	if time.Since(lease.granted) > leaseReuseTime || lease.objects >= leaseReuseObjects {
		response, err := s.Grant(ctx, int64((eventTTL + leaseReuseTime).Seconds()))
		if err != nil {
			return 0, err
		}
		lease.id, lease.granted, lease.objects = int64(response.ID), time.Now(), 0
	}
	lease.objects++
	return lease.id, nil
}
