package main

import (
	"context"
	"errors"
	"log"
	"strconv"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	errLockLost         = errors.New("the lock was lost")
	errKeepAliveStopped = errors.New("the lease is no longer kept alive")
)

// lostLock is a scheduler that writes assignments while it holds a lock. It assumes that it still
// holds the lock after its lease expires. The fix makes each write conditional on ownership.
func lostLock(ctx context.Context, c *conn, fixed bool) {
	assignment := 0
	for ctx.Err() == nil {
		lease := grant(ctx, c)
		mutex := tryLock(ctx, c, lease)
		assign := func(ctx context.Context, client *clientv3.Client) error {
			assignment++
			txn := client.Txn(ctx)
			if fixed {
				txn = txn.If(mutex.IsOwner())
			}
			put := clientv3.OpPut("/scheduler/assignment", strconv.Itoa(assignment))
			response, err := txn.Then(put).Commit()
			if err == nil && !response.Succeeded {
				return errLockLost
			}
			return err
		}
		for mutex != nil && tick(ctx) && c.call(ctx, assign) == nil {
		}
		revoke(ctx, c, lease)
	}
}

// tryLock keeps the lease alive and takes the lock with it, or returns nil. Mutex.Lock is
// unsuitable because it cleans up after an error without a timeout.
func tryLock(run context.Context, c *conn, lease clientv3.LeaseID) (mutex *concurrency.Mutex) {
	err := c.call(run, func(ctx context.Context, client *clientv3.Client) error {
		session, err := keepAlive(run, client, lease)
		if err != nil {
			return err
		}
		mutex = concurrency.NewMutex(session, "/scheduler/lock")
		return mutex.TryLock(ctx)
	})
	if err != nil {
		return nil
	}
	return mutex
}

// deadLease is a service that publishes its load under a lease. It keeps using the lease after it
// expires, so the service stays unregistered. The fix grants a new lease.
func deadLease(ctx context.Context, c *conn, fixed bool) {
	service := registration{lease: grant(ctx, c)}
	for tick(ctx) {
		err := c.call(ctx, func(request context.Context, client *clientv3.Client) error {
			return service.publish(ctx, request, client)
		})
		if fixed && errors.Is(err, rpctypes.ErrLeaseNotFound) {
			log.Print("registering again with a new lease")
			// All leases of a client share one keep-alive stream, which may have gone silent.
			c.failOver()
			service.lease = grant(ctx, c)
		}
	}
}

type registration struct {
	lease   clientv3.LeaseID
	session *concurrency.Session
	sample  int
}

// publish writes a new sample, and moves the keep-alives to client after a failover.
func (r *registration) publish(run, request context.Context, client *clientv3.Client) (err error) {
	if r.session == nil || r.session.Client() != client {
		if r.session, err = keepAlive(run, client, r.lease); err != nil {
			return err
		}
	}
	r.sample++
	_, err = client.Put(request, "/services/a", strconv.Itoa(r.sample), clientv3.WithLease(r.lease))
	if err != nil {
		return err
	}
	select {
	case <-r.session.Done():
		return errKeepAliveStopped
	default:
		return nil
	}
}

// keepAlive renews the lease in the background until it expires or the client is closed.
func keepAlive(
	ctx context.Context, client *clientv3.Client, lease clientv3.LeaseID,
) (*concurrency.Session, error) {
	return concurrency.NewSession(client, concurrency.WithLease(lease), concurrency.WithContext(ctx))
}

func grant(ctx context.Context, c *conn) (lease clientv3.LeaseID) {
	c.retry(ctx, func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Grant(ctx, leaseTTLSeconds)
		if err == nil {
			lease = response.ID
		}
		return err
	})
	return lease
}

func revoke(ctx context.Context, c *conn, lease clientv3.LeaseID) {
	c.retry(ctx, func(ctx context.Context, client *clientv3.Client) error {
		if _, err := client.Revoke(ctx, lease); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
		return nil
	})
}
