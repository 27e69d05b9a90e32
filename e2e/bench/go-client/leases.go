package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Long enough to outlast an election, and only half as long as a fault.
	shortTTLSeconds = 5
	// The client renews each lease every 2 s. With staggered leases, one of them is always nearly
	// due, so the result does not depend on when in that cycle the fault starts.
	shortLeases  = 3
	leaseStagger = 600 * time.Millisecond
	// Outlasts every fault, so that only the server can end the renewals.
	longTTLSeconds = 90
)

var errRenewalsEnded = errors.New("the keep-alive channel closed")

// startShortLeases keeps several leases alive. The item survives only if all of them do.
func (c *client) startShortLeases() check {
	var checks []check
	for i := range shortLeases {
		if i > 0 {
			time.Sleep(leaseStagger)
		}
		checks = append(checks, c.startLease(fmt.Sprint(c.prefix, "lease", i)))
	}
	return all(checks...)
}

// startLeaderKeepAlive renews a long lease with WithRequireLeader. The library stops doing so for
// good if the server ends the stream with "no leader".
func (c *client) startLeaderKeepAlive() check {
	id := must(c.Grant(c.Ctx(), longTTLSeconds)).ID
	renewals := must(c.KeepAlive(clientv3.WithRequireLeader(c.Ctx()), id))
	if <-renewals == nil {
		succeed(errRenewalsEnded)
	}
	return func(context.Context) error {
		for {
			select {
			case _, isOpen := <-renewals:
				if !isOpen {
					return errRenewalsEnded
				}
			default:
				return nil
			}
		}
	}
}

func (c *client) startLease(key string) check {
	id := must(c.Grant(c.Ctx(), shortTTLSeconds)).ID
	renewals := must(c.KeepAlive(c.Ctx(), id))
	must(c.Put(c.Ctx(), key, "", clientv3.WithLease(id)))
	// The first response proves that the stream is open on this client's member.
	if <-renewals == nil {
		succeed(errRenewalsEnded)
	}
	return func(ctx context.Context) error {
		for len(renewals) > 0 {
			<-renewals
		}
		// The library closes the channel after one TTL without a renewal.
		if <-renewals == nil {
			return errRenewalsEnded
		}
		response, err := retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return c.Get(ctx, key)
		})
		if err == nil && len(response.Kvs) == 0 {
			return errors.New("the lease's key is gone")
		}
		return err
	}
}
