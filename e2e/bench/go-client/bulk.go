package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	largeValueBytes = 1_000_000
	// With two processes, the events exceed the 128 MiB that Quorate allows for unsent events.
	fanOutWatchers = 100
	// About twice the share of Quorate's response memory that one connection gets.
	largeReads = 80
	// Just large enough that Quorate charges the response to that memory.
	replacedValueBytes = 20_000
	readsHeadStart     = time.Second
)

// startBulk adds a workload that saturates the link from the client's member during the fault.
func (c *client) startBulk(name string, faultStarted, faultEnded context.Context) {
	switch name {
	case "fan-out":
		c.checks["fan-out"] = c.startFanOut(faultStarted)
	case "large-reads":
		c.checks["large-reads"], c.checks["write-behind-reads"] = c.startLargeReads(faultStarted, faultEnded)
	default:
		log.Fatalf("unknown workload %q; set -bulk to fan-out or large-reads", name)
	}
}

// startFanOut watches one key on many connections, and writes a large value to it once the fault
// starts. It counts the watchers that do not receive the event.
func (c *client) startFanOut(faultStarted context.Context) check {
	key := c.prefix + "fan-out"
	var watches []clientv3.WatchChan
	for range fanOutWatchers {
		watches = append(watches, connect(c.Endpoints()).Watch(c.Ctx(), key))
	}
	var operations tally
	operations.start(func() error {
		<-faultStarted.Done()
		ctx, cancel := context.WithTimeout(c.Ctx(), requestTimeout)
		defer cancel()
		_, err := c.Put(ctx, key, incompressible(largeValueBytes))
		return err
	})
	return func(ctx context.Context) error {
		// The library has been reading the streams all along, and has buffered their events.
		for _, watch := range watches {
			operations.start(func() error { return awaitEvent(ctx, watch, 0) })
		}
		return operations.wait()
	}
}

// startLargeReads requests more data on one connection than the link carries during the fault, and
// then writes on that connection. Reads that are still in progress after the fault are canceled.
func (c *client) startLargeReads(faultStarted, faultEnded context.Context) (reads, write check) {
	reader, large, replaced := connect(c.Endpoints()), c.prefix+"large", c.prefix+"replaced"
	must(reader.Put(c.Ctx(), large, incompressible(largeValueBytes)))
	must(reader.Put(c.Ctx(), replaced, incompressible(replacedValueBytes)))
	var gets, put tally
	for range largeReads {
		gets.start(func() error {
			<-faultStarted.Done()
			if _, err := reader.Get(faultEnded, large); faultEnded.Err() == nil {
				return err
			}
			return nil
		})
	}
	put.start(func() error {
		<-faultStarted.Done()
		time.Sleep(readsHeadStart)
		if _, err := reader.Put(faultEnded, replaced, "", clientv3.WithPrevKV()); err != nil {
			return fmt.Errorf("cannot write during the reads: %w", err)
		}
		return nil
	})
	reads = func(context.Context) error { return gets.wait() }
	write = func(context.Context) error { return put.wait() }
	return reads, write
}

func incompressible(size int) string {
	value := make([]byte, size)
	rand.Read(value)
	return string(value)
}
