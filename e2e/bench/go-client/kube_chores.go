package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	fillWriters = 32
	// Larger transactions would inflate etcd's Raft log, which keeps thousands of entries in memory.
	fillBatchBytes = 64 << 10
	// A server accepts 128 operations per transaction by default.
	fillBatchObjects = 128
	fillBatchTimeout = 2 * time.Minute
	// kube-apiserver's largest page has 10,000 objects. The limit in bytes is for larger objects.
	pageObjects       = 10_000
	pageBytes         = 100_000_000
	compactionKey     = "compact_rev_key"
	compactionTimeout = time.Minute
)

// fill creates all objects, several per transaction.
func (p *controlPlane) fill() error {
	for _, r := range p.resources {
		if r.isEphemeral {
			continue
		}
		batch := min(max(fillBatchBytes/r.valueBytes, 1), fillBatchObjects)
		var taken atomic.Int64
		writers := make([]check, fillWriters)
		for i := range writers {
			writers[i] = func(ctx context.Context) (err error) {
				for err == nil {
					first := int(taken.Add(int64(batch))) - batch
					if first >= len(r.revisions) {
						break
					}
					err = p.createBatch(ctx, p.servers[i%len(p.servers)], r, first, min(first+batch, len(r.revisions)))
				}
				return err
			}
		}
		if err := all(writers...)(context.Background()); err != nil {
			return err
		}
	}
	return nil
}

func (p *controlPlane) createBatch(ctx context.Context, server *kubeAPIServer, r *resource, first, end int) error {
	request, started := &pb.TxnRequest{}, sinceStart()
	for object := first; object < end; object++ {
		value := r.appendValue(make([]byte, 0, r.valueBytes), started)
		request.Success = append(request.Success, putOperation(&pb.PutRequest{Key: r.key(object), Value: value}))
	}
	ctx, cancel := context.WithTimeout(ctx, fillBatchTimeout)
	defer cancel()
	// An attempt has no timeout of its own, because repeating a slow one only adds load.
	response, err := retry(ctx, func(context.Context) (*pb.TxnResponse, error) {
		return server.kv.Txn(ctx, request, waitForReady)
	})
	if err != nil {
		return err
	}
	latency := sinceStart() - started
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for object := first; object < end; object++ {
		r.revisions[object].Store(response.Header.Revision)
		p.report.Latencies.record(latency)
		p.report.PayloadBytes += r.keyBytes + r.valueBytes
	}
	return nil
}

// listObjects reads all large objects in pages, on the connection of the first API server.
func (p *controlPlane) listObjects() error {
	r := p.objects
	from, end := r.prefix, clientv3.GetPrefixRangeEnd(r.prefix)
	limit := int64(min(pageObjects, pageBytes/r.valueBytes))
	listed, revision := 0, int64(0)
	for hasMore := true; hasMore; {
		page, err := p.servers[0].Get(context.Background(), from,
			clientv3.WithRange(end), clientv3.WithLimit(limit), clientv3.WithRev(revision))
		if errors.Is(err, rpctypes.ErrCompacted) {
			// Kubernetes also lets a client continue at the current revision.
			revision = 0
			continue
		}
		if err != nil {
			return err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		listed += len(page.Kvs)
		if hasMore = page.More; hasMore {
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		}
	}
	if listed != len(r.revisions) {
		return fmt.Errorf("the list has %d of %d objects", listed, len(r.revisions))
	}
	return nil
}

// saveSnapshot downloads and discards a snapshot. Like a backup job, it has its own connection.
func (p *controlPlane) saveSnapshot() error {
	client := connect(p.servers[1].Endpoints())
	defer client.Close()
	snapshot, err := client.Snapshot(context.Background())
	if err != nil {
		return err
	}
	defer snapshot.Close()
	_, err = io.Copy(io.Discard, snapshot)
	return err
}

// compactPeriodically discards the history that is older than one interval. A failed compaction
// counts as a failed write.
func (p *controlPlane) compactPeriodically(revision int64) {
	var version, compacted int64
	for range time.Tick(*compactEvery) {
		p.mutex.Lock()
		server, target := p.route(0), min(revision, p.oldestResumeRevision())
		if server == nil {
			p.mutex.Unlock()
			continue
		}
		server.pending++
		p.mutex.Unlock()

		ctx, cancel := context.WithTimeout(context.Background(), compactionTimeout)
		claim, err := server.Txn(ctx).
			If(clientv3.Compare(clientv3.Version(compactionKey), "=", version)).
			Then(clientv3.OpPut(compactionKey, strconv.FormatInt(target, 10))).
			Else(clientv3.OpGet(compactionKey)).Commit()
		if err == nil {
			revision = claim.Header.Revision
			if !claim.Succeeded {
				version = claim.Responses[0].GetResponseRange().Kvs[0].Version
			} else if version++; target > compacted {
				compacted = target
				_, err = server.Compact(ctx, target)
			}
		}
		cancel()

		p.mutex.Lock()
		server.pending--
		if err != nil {
			p.report.failWrite(fmt.Errorf("compaction: %w", err))
		}
		p.mutex.Unlock()
	}
}

// oldestResumeRevision returns the oldest revision that an API server out of service needs. Without
// this limit, a shortened compaction interval would cancel its watches on any server.
func (p *controlPlane) oldestResumeRevision() int64 {
	oldest := int64(1<<63 - 1)
	for _, server := range p.servers {
		for _, w := range server.watches {
			if server.state != serving {
				oldest = min(oldest, w.revision)
			}
		}
	}
	return oldest
}
