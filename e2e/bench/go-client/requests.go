package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Short enough that every client sends two requests during the shortest fault.
	requestInterval = 250 * time.Millisecond
	// As in Kubernetes, the deadline is much longer than the server's own request timeout.
	requestTimeout = 30 * time.Second
	listedKeys     = 3
)

// startTransactions creates keys as kube-apiserver does, until running ends.
func (c *client) startTransactions(running context.Context) check {
	return c.startRequests(running, func(ctx context.Context, number int) error {
		key := fmt.Sprint(c.prefix, "created/", number)
		isAbsent := clientv3.Compare(clientv3.ModRevision(key), "=", 0)
		response, err := c.Txn(ctx).If(isAbsent).Then(clientv3.OpPut(key, "")).Commit()
		if err == nil && !response.Succeeded {
			return errors.New("the transaction was applied twice")
		}
		return err
	})
}

// startLists lists a prefix until running ends.
func (c *client) startLists(running context.Context) check {
	prefix := c.prefix + "listed/"
	for i := range listedKeys {
		must(c.Put(c.Ctx(), fmt.Sprint(prefix, i), ""))
	}
	return c.startRequests(running, func(ctx context.Context, _ int) error {
		response, err := c.list(ctx, prefix)
		if err == nil && len(response.Kvs) != listedKeys {
			return fmt.Errorf("the list has %d of %d keys", len(response.Kvs), listedKeys)
		}
		return err
	})
}

// startRequests sends requests at a fixed rate (open loop), and counts those that fail. Only the
// client library retries them.
func (c *client) startRequests(running context.Context, send func(context.Context, int) error) check {
	var requests tally
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for number := 0; sleep(running, requestInterval); number++ {
			requests.start(func() error {
				ctx, cancel := context.WithTimeout(c.Ctx(), requestTimeout)
				defer cancel()
				return send(ctx, number)
			})
		}
	}()
	return func(context.Context) error {
		<-stopped
		return requests.wait()
	}
}

// A tally runs operations concurrently, and counts their failures.
type tally struct {
	group    sync.WaitGroup
	mutex    sync.Mutex
	failures []error
}

func (t *tally) start(operation func() error) {
	t.group.Go(func() {
		if err := operation(); err != nil {
			t.mutex.Lock()
			defer t.mutex.Unlock()
			t.failures = append(t.failures, err)
		}
	})
}

// wait returns nil if all operations succeed, and otherwise a loss with the first error.
func (t *tally) wait() error {
	t.group.Wait()
	if len(t.failures) == 0 {
		return nil
	}
	return loss{t.failures[0], len(t.failures)}
}
