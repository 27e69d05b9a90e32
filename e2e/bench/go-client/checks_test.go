package main

import (
	"errors"
	"testing"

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
