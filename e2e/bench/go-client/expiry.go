package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Long enough that the lease still exists when a server reacts to the fault.
	abandonedTTL = 10 * time.Second
	// Covers etcd's expiry scan every 500 ms, a slow commit, and the polling.
	expiryGrace        = 2 * time.Second
	expiryPollInterval = 200 * time.Millisecond
	// An early or missing expiry counts as this late, which is longer than a run.
	wrongExpirySeconds = 100
)

// startAbandonedLease grants a lease and never renews it. The lease has expired once any of the
// observers misses its key, so that a faulty member does not delay the measurement.
func (c *client) startAbandonedLease(observers []*client) check {
	key, requested := c.prefix+"abandoned", time.Now()
	id := must(c.Grant(c.Ctx(), int64(abandonedTTL.Seconds()))).ID
	revision := must(c.Put(c.Ctx(), key, "", clientv3.WithLease(id))).Header.Revision
	polling, stop := context.WithCancel(c.Ctx())
	lifetimes := make(chan time.Duration, len(observers))
	for _, observer := range observers {
		go func() {
			// The first polls precede the TTL, to detect an early expiry.
			sleep(polling, time.Until(requested.Add(abandonedTTL-time.Second)))
			for sleep(polling, expiryPollInterval) {
				response, err := observer.Get(polling, key, clientv3.WithSerializable())
				if err == nil && response.Header.Revision >= revision && len(response.Kvs) == 0 {
					lifetimes <- time.Since(requested)
					stop()
					return
				}
			}
		}()
	}
	return func(ctx context.Context) error {
		defer stop()
		select {
		case lifetime := <-lifetimes:
			return verifyLifetime(lifetime)
		case <-ctx.Done():
			return loss{errors.New("the lease did not expire"), wrongExpirySeconds}
		}
	}
}

// verifyLifetime measures a late expiry in whole seconds.
func verifyLifetime(lifetime time.Duration) error {
	delay := lifetime - abandonedTTL
	switch {
	case delay < 0:
		return loss{errors.New("the lease expired early"), wrongExpirySeconds}
	case delay < expiryGrace:
		return nil
	default:
		seconds := int(delay.Seconds())
		return loss{fmt.Errorf("the lease expired %d s late", seconds), seconds}
	}
}
