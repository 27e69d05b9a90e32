package main

import (
	"context"
	"errors"
	"log"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
)

// These durations are short so that a program recovers within a run of a few seconds.
const (
	timeout         = time.Second
	firstBackoff    = 100 * time.Millisecond
	maxBackoff      = 400 * time.Millisecond
	leaseTTLSeconds = 2
)

// A conn talks to one member at a time, with timeouts, failover and exponential backoff. The
// library's round-robin balancer would keep using a silent connection for at least 10 seconds,
// which is gRPC's minimum keepalive interval. A conn belongs to one goroutine.
type conn struct {
	config clientv3.Config
	member int
	client *clientv3.Client // Nil until the next operation connects.
	delay  time.Duration    // The backoff after the next failure.

	succeeded, failed int

	// Each of these flags injects a bug.
	noFailover, noTimeout, noBackoff bool
}

type operation func(ctx context.Context, client *clientv3.Client) error

func newConn(config clientv3.Config, member int) *conn {
	config.Logger = zap.NewNop()
	config.DialTimeout = timeout
	// The library needs a second attempt to refresh an auth token. Other retries are up to conn.
	config.MaxUnaryRetries = 2
	return &conn{config: config, member: member, delay: firstBackoff}
}

// retry calls op until it succeeds. It returns false if the run ends first.
func (c *conn) retry(ctx context.Context, op operation) bool {
	for ctx.Err() == nil {
		if c.call(ctx, op) == nil {
			return true
		}
	}
	return false
}

// call runs op once, with a timeout. After an error, the caller may retry immediately.
func (c *conn) call(ctx context.Context, op operation) error {
	return c.stream(ctx, func(ctx context.Context, client *clientv3.Client) error {
		if c.noTimeout {
			return op(ctx, client)
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return op(ctx, client)
	})
}

// stream is like call, for a long-lived operation that enforces its own timeout.
func (c *conn) stream(ctx context.Context, op operation) error {
	err := c.connect(ctx)
	if err == nil {
		err = op(clientv3.WithRequireLeader(ctx), c.client)
	}
	if err == nil {
		c.recordSuccess()
	} else if ctx.Err() == nil {
		c.recordFailure(ctx, err)
	}
	return err
}

func (c *conn) connect(ctx context.Context) (err error) {
	if c.client == nil {
		config := c.config
		config.Context = ctx
		config.Endpoints = []string{c.endpoint()}
		c.client, err = clientv3.New(config)
	}
	return err
}

func (c *conn) endpoint() string {
	return c.config.Endpoints[c.member%len(c.config.Endpoints)]
}

func (c *conn) recordSuccess() {
	c.succeeded++
	c.delay = firstBackoff
}

func (c *conn) recordFailure(ctx context.Context, err error) {
	c.failed++
	log.Printf("%s: %v", c.endpoint(), err)
	if !isRejection(err) {
		c.failOver()
	}
	if !c.noBackoff {
		sleep(ctx, c.delay+rand.N(c.delay/4))
		c.delay = min(2*c.delay, maxBackoff)
	}
}

// failOver closes the connection with all its streams, and selects the next member.
func (c *conn) failOver() {
	if c.client != nil {
		_ = c.client.Close()
		c.client = nil
	}
	if !c.noFailover {
		c.member++
	}
}

// isRejection reports whether a working member refused the request, as for NOSPACE or overload.
func isRejection(err error) bool {
	var etcdErr rpctypes.EtcdError
	if !errors.As(rpctypes.Error(err), &etcdErr) {
		return false
	}
	switch etcdErr.Code() {
	case codes.ResourceExhausted, codes.NotFound, codes.OutOfRange, codes.Unauthenticated:
		return true
	default:
		return false
	}
}
