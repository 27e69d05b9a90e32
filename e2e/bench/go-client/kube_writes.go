package main

import (
	"context"
	"errors"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

const (
	pacingTick    = time.Millisecond
	writeDeadline = 10 * time.Second
	// These limits per API server bound the memory under overload. A queued write has no value yet.
	maxWriters      = 1000
	maxQueuedWrites = 1 << 17
	// Without this limit, a full queue would send every write just before its deadline, and the
	// client itself would cause the throughput to collapse.
	maxQueueTime = writeDeadline / 2
)

var (
	errShed = errors.New("the API server shed the write, because too many were in flight")
	// The client library passes this option with every request.
	waitForReady = grpc.WaitForReady(true)
)

type write struct {
	resource *resource
	// The number of earlier writes to the resource.
	sequence int
	due      time.Duration
}

// pace queues each write when it is due, whatever the responses do (open loop).
func (p *controlPlane) pace() {
	next := make([]write, len(p.resources))
	for i, r := range p.resources {
		next[i] = write{resource: r, due: sinceStart()}
	}
	for range time.Tick(pacingTick) {
		p.mutex.Lock()
		now := sinceStart()
		for i := range next {
			if p.share == 0 {
				// Writes are not owed for a pause.
				next[i].due = now
			}
			for w := &next[i]; p.share > 0 && w.due <= now; w.sequence++ {
				p.enqueue(*w)
				w.due += time.Duration(float64(time.Second) / (w.resource.writesPerSecond * p.share))
			}
		}
		p.mutex.Unlock()
	}
}

// enqueue starts a writer only if all are busy. Writers are reused, because growing a new
// goroutine's stack for gRPC is expensive. The caller holds the mutex.
func (p *controlPlane) enqueue(w write) {
	server := p.route(w.sequence)
	if server == nil {
		p.report.failWrite(errors.New("no API server is in service"))
		return
	}
	select {
	case server.queue <- w:
		server.pending++
	default:
		p.report.failWrite(errShed)
	}
	if server.writers < min(server.pending, maxWriters) {
		server.writers++
		go p.serveWrites(server)
	}
}

func (p *controlPlane) serveWrites(server *kubeAPIServer) {
	txn := newGuardedPut()
	for w := range server.queue {
		revision, err := txn.send(server, w)
		latency := sinceStart() - w.due
		p.mutex.Lock()
		server.pending--
		if err != nil {
			p.report.failWrite(err)
		} else {
			p.report.Latencies.record(latency)
			p.report.PayloadBytes += len(txn.put.Key) + len(txn.put.Value)
			for _, watch := range w.resource.watches {
				watch.expect(revision, w.due)
			}
		}
		p.mutex.Unlock()
	}
}

// A guardedPut is kube-apiserver's transaction: it puts an object if its mod revision is unchanged.
// Otherwise, an update reads the object. One writer reuses the request and its buffers.
type guardedPut struct {
	request  *pb.TxnRequest
	expected *pb.Compare_ModRevision
	put      *pb.PutRequest
	get      *pb.RangeRequest
	orGet    []*pb.RequestOp
	eventKey []byte
}

func newGuardedPut() *guardedPut {
	t := &guardedPut{expected: &pb.Compare_ModRevision{}, put: &pb.PutRequest{}, get: &pb.RangeRequest{}}
	t.orGet = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: t.get}}}
	t.request = &pb.TxnRequest{
		Compare: []*pb.Compare{{Target: pb.Compare_MOD, Result: pb.Compare_EQUAL, TargetUnion: t.expected}},
		Success: []*pb.RequestOp{putOperation(t.put)},
	}
	return t
}

// send returns the revision of the write.
func (t *guardedPut) send(server *kubeAPIServer, w write) (int64, error) {
	if sinceStart()-w.due > maxQueueTime {
		return 0, errShed
	}
	ctx, cancel := context.WithDeadline(context.Background(), processStart.Add(w.due+writeDeadline))
	defer cancel()
	r := w.resource
	object := r.order[w.sequence%len(r.order)]
	t.put.Value = r.appendValue(t.put.Value[:0], w.due)
	if r.isEphemeral {
		t.eventKey = append(append(t.eventKey[:0], r.key(object)...), '.')
		t.eventKey = strconv.AppendInt(t.eventKey, int64(w.sequence), 16)
		return t.create(ctx, server, t.eventKey)
	}
	return t.update(ctx, server, r, object)
}

func (t *guardedPut) create(ctx context.Context, server *kubeAPIServer, key []byte) (int64, error) {
	lease, err := server.eventLease(ctx)
	if err != nil {
		return 0, err
	}
	t.put.Lease, t.request.Failure = lease, nil
	response, err := t.commit(ctx, server, key, 0)
	if err != nil {
		return 0, err
	}
	if !response.Succeeded {
		return 0, errors.New("a new Event object already exists")
	}
	return response.Header.Revision, nil
}

// update retries after a conflict, which follows a write that timed out but took effect.
func (t *guardedPut) update(ctx context.Context, server *kubeAPIServer, r *resource, object int) (int64, error) {
	t.put.Lease, t.request.Failure = 0, t.orGet
	for revision := r.revisions[object].Load(); ; {
		response, err := t.commit(ctx, server, r.key(object), revision)
		if err != nil {
			return 0, err
		}
		if response.Succeeded {
			r.revisions[object].Store(response.Header.Revision)
			return response.Header.Revision, nil
		}
		current := response.Responses[0].GetResponseRange().Kvs
		if len(current) == 0 {
			return 0, errors.New("lost write: " + string(r.key(object)) + " no longer exists")
		}
		revision = current[0].ModRevision
	}
}

func (t *guardedPut) commit(ctx context.Context, server *kubeAPIServer, key []byte, revision int64) (*pb.TxnResponse, error) {
	t.request.Compare[0].Key, t.put.Key, t.get.Key = key, key, key
	t.expected.ModRevision = revision
	return server.kv.Txn(ctx, t.request, waitForReady)
}

func putOperation(put *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}
