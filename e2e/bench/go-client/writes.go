package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Shorter than an election, so that several canceled writes are outstanding when one ends.
	cancelAfter = 250 * time.Millisecond
	// Writes are frequent at first, so that every member receives one before it notices the fault.
	burstDuration  = 3 * time.Second
	steadyInterval = 2 * time.Second
)

// startWrites runs the client's writers until running ends.
func (c *client) startWrites(running context.Context) check {
	first := c.startWriter(running, c.prefix+"counter0")
	if !c.allEndpoints {
		return first
	}
	// Writes through different members can race. A second writer makes such a race nearly certain.
	return all(first, c.startWriter(running, c.prefix+"counter1"))
}

// startWriter writes increasing numbers to a key. It cancels a slow write, and retries with the
// next number.
func (c *client) startWriter(running context.Context, key string) check {
	acknowledged := map[int]bool{}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		start := time.Now()
		for number := 1; running.Err() == nil; number++ {
			next := time.Now().Add(cancelAfter)
			if time.Since(start) > burstDuration {
				next = time.Now().Add(steadyInterval)
			}
			// A deadline would tell the server in advance when the client gives up.
			ctx, cancel := context.WithCancel(c.Ctx())
			time.AfterFunc(cancelAfter, cancel)
			_, err := c.Put(ctx, key, strconv.Itoa(number))
			acknowledged[number] = err == nil
			sleep(running, time.Until(next))
		}
	}()
	return func(ctx context.Context) error {
		<-stopped
		end, err := c.put(ctx, key)
		if err != nil {
			return err
		}
		history, err := retry(ctx, func(ctx context.Context) ([]int, error) { return c.history(ctx, key, end) })
		if err != nil {
			return fmt.Errorf("cannot read the key's history: %w", err)
		}
		return verifyHistory(history, acknowledged)
	}
}

// history returns the numbers that key held between the last compaction and the revision end.
func (c *client) history(ctx context.Context, key string, end int64) (numbers []int, err error) {
	// A separate stream keeps this check independent of the watches under test.
	watcher := clientv3.NewWatcher(c.Client)
	defer watcher.Close()
	for start := int64(1); start != 0; {
		watch := watcher.Watch(ctx, key, clientv3.WithRev(start))
		start, err = 0, errClosed
		for response := range watch {
			if response.Err() != nil {
				start, err = response.CompactRevision, response.Err()
			}
			for _, event := range response.Events {
				if event.Kv.ModRevision >= end {
					return numbers, nil
				}
				// An earlier attempt to write the end marker is not a number.
				if number, err := strconv.Atoi(string(event.Kv.Value)); err == nil {
					numbers = append(numbers, number)
				}
			}
		}
	}
	return nil, err
}

// verifyHistory requires that every acknowledged write was applied, that none was applied twice,
// and that none replaced a newer, acknowledged one.
func verifyHistory(history []int, acknowledged map[int]bool) error {
	applied, newest := map[int]bool{}, 0
	for _, number := range history {
		if number < newest {
			return fmt.Errorf("the key went back to %d after %d was acknowledged", number, newest)
		}
		if applied[number] {
			return fmt.Errorf("write %d was applied twice", number)
		}
		applied[number] = true
		if acknowledged[number] {
			newest = number
		}
	}
	for number, isAcknowledged := range acknowledged {
		if isAcknowledged && !applied[number] {
			return fmt.Errorf("acknowledged write %d is missing", number)
		}
	}
	return nil
}
