package main

import (
	"errors"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestOnlyCanceledWritesMayBeReorderedOrMissing(t *testing.T) {
	acknowledged := map[int]bool{1: false, 2: false, 3: true}
	for _, history := range [][]int{{1, 2, 3}, {2, 1, 3}, {3}} {
		if err := verifyHistory(history, acknowledged); err != nil {
			t.Errorf("%v: %v", history, err)
		}
	}
	for _, history := range [][]int{{3, 1}, {1, 1, 3}, {3, 3}, {1, 2}} {
		if verifyHistory(history, acknowledged) == nil {
			t.Errorf("%v was accepted", history)
		}
	}
}

func TestLeaseMayExpireNeitherEarlyNorLate(t *testing.T) {
	for delayMs, size := range map[time.Duration]int{-1: wrongExpirySeconds, 0: 0, 1999: 0, 2000: 2, 7500: 7} {
		if err := verifyLifetime(abandonedTTL + delayMs*time.Millisecond); lossSize(err) != size {
			t.Errorf("%d ms late: %v", delayMs, err)
		}
	}
}

func TestTallyCountsOnlyFailures(t *testing.T) {
	for failures := range 3 {
		var operations tally
		operations.start(func() error { return nil })
		for range failures {
			operations.start(func() error { return errClosed })
		}
		if size := lossSize(operations.wait()); size != failures {
			t.Errorf("counted %d of %d failures", size, failures)
		}
	}
}

func TestEarlierEventDoesNotHideTheEndOfAWatch(t *testing.T) {
	for revision, expected := range map[int64]error{5: nil, 6: errClosed} {
		watch := make(chan clientv3.WatchResponse, 1)
		watch <- clientv3.WatchResponse{Events: []*clientv3.Event{{Kv: &mvccpb.KeyValue{ModRevision: 5}}}}
		close(watch)
		if err := awaitEvent(t.Context(), watch, revision); err != expected {
			t.Errorf("waiting for revision %d: %v", revision, err)
		}
	}
}

func TestBusyWatchRejectsGapsAndDuplicates(t *testing.T) {
	for second, isValid := range map[int64]bool{1: false, 2: true, 3: false} {
		watch := make(chan clientv3.WatchResponse, 1)
		events := []*clientv3.Event{{Kv: &mvccpb.KeyValue{Version: 1}}, {Kv: &mvccpb.KeyValue{Version: second}}}
		watch <- clientv3.WatchResponse{Events: events}
		close(watch)
		if err := new(busyWatch).follow(watch); errors.Is(err, errClosed) != isValid {
			t.Errorf("version %d after version 1: %v", second, err)
		}
	}
}
