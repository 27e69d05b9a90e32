package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// A watch is lost if it delivers nothing for this long while an acknowledged write is outstanding.
	watchStallLimit  = 30 * time.Second
	progressInterval = time.Second
)

// A cacheWatch feeds an API server's cache of one resource. It checks that every acknowledged write
// arrives once and in order. The control plane's mutex guards it.
type cacheWatch struct {
	// The revision of the last event or progress notification, after which the watch resumes.
	revision     int64
	lastProgress time.Duration
	// One bit per revision. An event can arrive before the response to its write.
	delivered []uint64
	// The acknowledged writes that audit has not checked yet, roughly in revision order.
	expected []expectedEvent
}

type expectedEvent struct {
	revision int64
	due      time.Duration
}

func newCacheWatch(revision int64) *cacheWatch {
	return &cacheWatch{revision: revision, lastProgress: sinceStart()}
}

// follow keeps the watch open. It may end only while the API server is out of service.
func (p *controlPlane) follow(server *kubeAPIServer, r *resource, w *cacheWatch) {
	for ; ; time.Sleep(retryDelay) {
		// Only this goroutine changes w.revision, so it can read it without the mutex.
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		responses := server.Watch(ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(),
			clientv3.WithProgressNotify(), clientv3.WithRev(w.revision+1))
		err, compacted := errClosed, int64(0)
		for response := range responses {
			if response.Err() != nil {
				err, compacted = response.Err(), response.CompactRevision
				break
			}
			p.receive(server, w, &response)
		}
		cancel()
		p.mutex.Lock()
		if server.state == serving || compacted > 0 {
			p.report.loseWatch(fmt.Errorf("the watch on %s was canceled: %w", r.prefix, err))
		}
		if compacted > 0 {
			w.revision, w.expected = compacted, nil
		}
		p.mutex.Unlock()
	}
}

// requestProgress requests progress notifications, as kube-apiserver does for a consistent list.
func (p *controlPlane) requestProgress(server *kubeAPIServer) {
	// The context's metadata selects the stream of the watches.
	ctx := clientv3.WithRequireLeader(context.Background())
	for range time.Tick(progressInterval) {
		p.mutex.Lock()
		isServing := server.state == serving
		p.mutex.Unlock()
		if isServing {
			// The watches report a broken stream themselves.
			_ = server.RequestProgress(ctx)
		}
	}
}

func (p *controlPlane) receive(server *kubeAPIServer, w *cacheWatch, response *clientv3.WatchResponse) {
	now := sinceStart()
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if response.IsProgressNotify() {
		// An event that the notification covers, but that arrives later, is then out of order.
		w.revision = max(w.revision, response.Header.Revision)
	}
	for _, event := range response.Events {
		if err := w.deliver(event, now); err != nil {
			p.report.loseWatch(err)
		}
		if server.state == serving && event.Type == clientv3.EventTypePut {
			p.report.Lags.record(now - dueTime(event.Kv.Value))
		}
	}
}

func (w *cacheWatch) expect(revision int64, due time.Duration) {
	w.expected = append(w.expected, expectedEvent{revision, due})
}

func (w *cacheWatch) deliver(event *clientv3.Event, now time.Duration) error {
	revision := event.Kv.ModRevision
	// The deletions of one expired lease share a revision.
	isRepeated := revision == w.revision && event.Type == clientv3.EventTypePut
	if revision < w.revision || isRepeated {
		return fmt.Errorf("a watch delivered revision %d after %d", revision, w.revision)
	}
	w.revision, w.lastProgress = revision, now
	for int64(len(w.delivered)) <= revision/64 {
		w.delivered = append(w.delivered, 0)
	}
	w.delivered[revision/64] |= 1 << (revision % 64)
	if event.PrevKv == nil && !event.IsCreate() {
		// kube-apiserver ends such a watch, and lists all objects again.
		return fmt.Errorf("the event at revision %d has no prev_kv", revision)
	}
	return nil
}

// audit checks the expected events that the watch has passed, and whether it has stalled.
func (w *cacheWatch) audit(now time.Duration) (err error) {
	for ; len(w.expected) > 0 && w.expected[0].revision <= w.revision; w.expected = w.expected[1:] {
		if revision := w.expected[0].revision; !w.hasDelivered(revision) {
			err = fmt.Errorf("a watch skipped the acknowledged write at revision %d", revision)
		}
	}
	if min(w.backlogAge(now), now-w.lastProgress) > watchStallLimit {
		err = errors.Join(err, fmt.Errorf("a watch never delivered revision %d", w.expected[0].revision))
		w.expected = nil
	}
	return err
}

func (w *cacheWatch) hasDelivered(revision int64) bool {
	return revision/64 < int64(len(w.delivered)) && w.delivered[revision/64]&(1<<(revision%64)) != 0
}

func (w *cacheWatch) backlogAge(now time.Duration) time.Duration {
	for _, event := range w.expected {
		if event.revision > w.revision {
			return now - event.due
		}
	}
	return 0
}
