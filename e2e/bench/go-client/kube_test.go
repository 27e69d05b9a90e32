package main

import (
	"encoding/json"
	"maps"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func updateEvent(revision int64) *clientv3.Event {
	return &clientv3.Event{Kv: &mvccpb.KeyValue{CreateRevision: 1, ModRevision: revision}, PrevKv: &mvccpb.KeyValue{}}
}

func TestAuditFindsOnlyASkippedWrite(t *testing.T) {
	w := &cacheWatch{revision: 1}
	succeed(w.deliver(updateEvent(2), 0))
	w.expect(2, 0)
	w.expect(100, 0)
	if err := w.audit(time.Second); err != nil || w.backlogAge(time.Second) != time.Second {
		t.Fatalf("a late event must only count as lag: %v", err)
	}
	succeed(w.deliver(updateEvent(101), time.Second))
	if w.audit(time.Second) == nil {
		t.Fatal("the audit missed a skipped write")
	}
}

func TestAuditFindsAStalledWatch(t *testing.T) {
	w := &cacheWatch{revision: 1}
	if err := w.audit(time.Hour); err != nil {
		t.Fatalf("an idle watch is not lost: %v", err)
	}
	w.expect(2, time.Hour)
	if w.audit(time.Hour+watchStallLimit) != nil || w.audit(time.Hour+2*watchStallLimit) == nil {
		t.Fatal("a watch must be lost exactly when it exceeds the stall limit")
	}
}

func TestRepeatedOrIncompleteEventsAreErrors(t *testing.T) {
	w, incomplete := &cacheWatch{revision: 5}, updateEvent(6)
	incomplete.PrevKv = nil
	for _, event := range []*clientv3.Event{updateEvent(4), updateEvent(5), incomplete} {
		if w.deliver(event, 0) == nil {
			t.Errorf("the watch accepted revision %d", event.Kv.ModRevision)
		}
	}
}

func TestHistogramIsExactAtTheLimits(t *testing.T) {
	h := histogram{}
	for _, limit := range []time.Duration{100 * time.Millisecond, time.Second} {
		h.record(limit - 1)
		h.record(limit)
	}
	if !maps.Equal(h, histogram{99_000: 1, 100_000: 1, 990_000: 1, 1_000_000: 1}) {
		t.Fatalf("unexpected buckets: %v", h)
	}
}

func TestAnEventAfterItsProgressNotificationLosesTheWatch(t *testing.T) {
	p, server, w := &controlPlane{report: newReport()}, &kubeAPIServer{state: catchingUp}, &cacheWatch{revision: 1}
	notification := clientv3.WatchResponse{}
	// The header is a pointer only in some versions of the client.
	succeed(json.Unmarshal([]byte(`{"Header": {"revision": 5}}`), &notification))
	p.receive(server, w, &notification)
	p.receive(server, w, &clientv3.WatchResponse{Events: []*clientv3.Event{updateEvent(5), updateEvent(6)}})
	if p.report.LostWatches != 1 {
		t.Fatalf("%d events were rejected instead of one", p.report.LostWatches)
	}
}
