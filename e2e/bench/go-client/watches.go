package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	busyInterval = 500 * time.Millisecond
	// Larger than a packet, so that the faults that drop large packets affect replication.
	busyValueBytes = 2048
	// Enough for a run of several minutes.
	busyResponsesMax = 1024
	reopenDelay      = time.Second
	// Longer than an election, and shorter than a fault.
	silenceMax   = 6 * time.Second
	pollInterval = 50 * time.Millisecond
)

var errClosed = errors.New("the watch closed without an error")

// keepBusy writes the key of the busy watches at a fixed rate, whether or not the writes succeed.
func keepBusy(c *clientv3.Client, key string) {
	value := strings.Repeat("v", busyValueBytes)
	for range time.Tick(busyInterval) {
		go func() {
			ctx, cancel := context.WithTimeout(c.Ctx(), attemptTimeout)
			defer cancel()
			c.Put(ctx, key, value)
		}()
	}
}

// startQuietWatch watches a key that is not written until the fault is over.
func (c *client) startQuietWatch() check {
	key := c.prefix + "quiet"
	watch := c.Watch(c.Ctx(), key)
	return func(ctx context.Context) error {
		if _, err := c.put(ctx, key); err != nil {
			return err
		}
		return awaitEvent(ctx, watch, 0)
	}
}

// awaitEvent waits for an event at or after the revision.
func awaitEvent(ctx context.Context, watch clientv3.WatchChan, revision int64) error {
	for {
		select {
		case response, isOpen := <-watch:
			if !isOpen {
				return errClosed
			}
			if err := response.Err(); err != nil {
				return err
			}
			for _, event := range response.Events {
				if event.Kv.ModRevision >= revision {
					return nil
				}
			}
		case <-ctx.Done():
			return errors.New("the watch did not receive a new event")
		}
	}
}

// startLeaderWatch opens a watch that requires a leader, and never reopens it. It may be silent,
// but must not end, because Kubernetes then lists the whole resource again.
func (c *client) startLeaderWatch(busyKey string) check {
	// The library drops a watch's final error unless the application is reading.
	watch := make(chan clientv3.WatchResponse, busyResponsesMax)
	go func(source clientv3.WatchChan) {
		defer close(watch)
		for response := range source {
			watch <- response
		}
	}(c.Watch(clientv3.WithRequireLeader(c.Ctx()), busyKey))
	return func(ctx context.Context) error {
		revision, err := c.put(ctx, busyKey)
		if err != nil {
			return err
		}
		return awaitEvent(ctx, watch, revision)
	}
}

// A busyWatch requires a leader, as Kubernetes' watches do. That asks the server to cancel it with
// "no leader", so it resumes after that error, and after no other.
type busyWatch struct {
	// The revision and the key's version in the latest event.
	revision atomic.Int64
	version  int64
	// The arrival time of the latest event.
	receivedAt time.Time
	// The first "no leader" error or long silence. Either keeps the application from seeing events.
	interruption atomic.Pointer[error]
}

// startBusyWatch returns two checks: that the watch delivers every event exactly once, and that it
// was also never interrupted.
func (c *client) startBusyWatch(key string) (complete, uninterrupted check) {
	w := busyWatch{receivedAt: time.Now()}
	last := must(c.Put(c.Ctx(), key, "", clientv3.WithPrevKV()))
	w.revision.Store(last.Header.Revision)
	w.version = 1
	if last.PrevKv != nil {
		w.version += last.PrevKv.Version
	}
	open := func() clientv3.WatchChan {
		return c.Watch(clientv3.WithRequireLeader(c.Ctx()), key, clientv3.WithRev(w.revision.Load()+1))
	}
	running, fail := context.WithCancelCause(c.Ctx())
	go func(watch clientv3.WatchChan) {
		for ; ; watch = open() {
			err := w.follow(watch)
			if !errors.Is(err, rpctypes.ErrNoLeader) {
				fail(err)
				return
			}
			w.interrupt(err)
			time.Sleep(reopenDelay)
		}
	}(open())

	complete = func(ctx context.Context) error {
		revision, err := c.put(ctx, key)
		for err == nil && w.revision.Load() < revision {
			if !sleep(ctx, pollInterval) {
				return errors.New("the watch did not receive a new event")
			}
			err = context.Cause(running)
		}
		return err
	}
	return complete, func(ctx context.Context) error {
		err := complete(ctx)
		if interruption := w.interruption.Load(); interruption != nil {
			return *interruption
		}
		return err
	}
}

func (w *busyWatch) interrupt(reason error) {
	w.interruption.CompareAndSwap(nil, &reason)
}

// follow consumes events until the watch ends, or skips or repeats a version of the key.
func (w *busyWatch) follow(watch clientv3.WatchChan) error {
	for response := range watch {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Kv.Version != w.version+1 {
				return fmt.Errorf("gap or duplicate: version %d followed version %d", event.Kv.Version, w.version)
			}
			if time.Since(w.receivedAt) > silenceMax {
				w.interrupt(fmt.Errorf("no event for over %v", silenceMax))
			}
			w.receivedAt = time.Now()
			w.version++
			w.revision.Store(event.Kv.ModRevision)
		}
	}
	return errClosed
}
