package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// A contest is a lock or an election with one holder and one waiter.
type contest struct {
	*client
	holder *concurrency.Session
	// The holder's key, and the revision that created it.
	key      string
	revision int64
	// Receives the result of the waiter's blocking call.
	waiter chan error
}

func (c *client) startLock() (holder, waiter check) {
	name, session := c.prefix+"lock", c.newSession()
	mutex := concurrency.NewMutex(session, name)
	succeed(mutex.Lock(c.Ctx()))
	return c.contend(session, mutex.Key(), mutex.Header().Revision, func(s *concurrency.Session) error {
		return concurrency.NewMutex(s, name).Lock(c.Ctx())
	})
}

func (c *client) startElection() (leader, standby check) {
	name, session := c.prefix+"election", c.newSession()
	election := concurrency.NewElection(session, name)
	succeed(election.Campaign(c.Ctx(), "leader"))
	return c.contend(session, election.Key(), election.Rev(), func(s *concurrency.Session) error {
		return concurrency.NewElection(s, name).Campaign(c.Ctx(), "standby")
	})
}

// newSession uses the default TTL of 60 s, which outlasts every fault. Expiry is left to the short
// leases, so that it cannot mask the loss of a waiter's watch.
func (c *client) newSession() *concurrency.Session {
	return must(concurrency.NewSession(c.Client))
}

// contend calls acquire in a second session, and returns once that call watches the holder's key.
func (c *client) contend(
	session *concurrency.Session, key string, revision int64, acquire func(*concurrency.Session) error,
) (holder, waiter check) {
	t := contest{c, session, key, revision, make(chan error, 1)}
	watching := make(chan struct{})
	// This client shares the connection and the streams of c.
	observed := clientv3.NewCtxClient(c.Ctx())
	observed.KV, observed.Lease = c.KV, c.Lease
	observed.Watcher = observedWatcher{c.Watcher, sync.OnceFunc(func() { close(watching) })}
	second := must(concurrency.NewSession(observed))
	go func() { t.waiter <- acquire(second) }()
	select {
	case <-watching:
	case err := <-t.waiter:
		succeed(fmt.Errorf("the waiter for %s did not wait: %v", key, err))
	}

	// The waiter's check releases the key, so the holder's check must finish first.
	verified := make(chan struct{})
	holder = func(ctx context.Context) error {
		defer close(verified)
		return t.verifyHolder(ctx)
	}
	return holder, func(ctx context.Context) error {
		<-verified
		return t.verifyWaiter(ctx, second)
	}
}

func (t contest) verifyHolder(ctx context.Context) error {
	response, err := retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		isOwner := clientv3.Compare(clientv3.CreateRevision(t.key), "=", t.revision)
		return t.Txn(ctx).If(isOwner).Then(clientv3.OpPut(t.prefix+"guarded", "")).Commit()
	})
	if err != nil {
		return fmt.Errorf("cannot write: %w", err)
	}
	if !response.Succeeded {
		return errors.New("the holder's key is gone")
	}
	return verifySession(t.holder)
}

func (t contest) verifyWaiter(ctx context.Context, session *concurrency.Session) error {
	select {
	case err := <-t.waiter:
		if err == nil {
			return errors.New("the waiter succeeded before the holder released its key")
		}
		return err
	default:
	}
	// Unlike Resign, a delete can be retried.
	_, err := retry(ctx, func(ctx context.Context) (*clientv3.DeleteResponse, error) {
		return t.Delete(ctx, t.key)
	})
	if err != nil {
		return fmt.Errorf("cannot release the holder's key: %w", err)
	}
	select {
	case err := <-t.waiter:
		return errors.Join(err, verifySession(session))
	case <-ctx.Done():
		return errors.New("the waiter still waits after the holder released its key")
	}
}

func verifySession(session *concurrency.Session) error {
	select {
	case <-session.Done():
		return errors.New("the session ended")
	default:
		return nil
	}
}

// An observedWatcher calls onCreated once the server has confirmed a watch.
type observedWatcher struct {
	clientv3.Watcher
	onCreated func()
}

func (w observedWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	defer w.onCreated()
	return w.Watcher.Watch(ctx, key, options...)
}
