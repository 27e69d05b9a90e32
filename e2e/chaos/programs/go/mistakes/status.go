package main

import (
	"context"
	"log"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// noFailover reconnects to the same member after every error, even if that member is partitioned.
func noFailover(ctx context.Context, c *conn, fixed bool) {
	c.noFailover = !fixed
	reportStatus(ctx, c)
}

// noTimeout waits forever on a connection that never responds.
func noTimeout(ctx context.Context, c *conn, fixed bool) {
	c.noTimeout = !fixed
	reportStatus(ctx, c)
}

// noBackoff retries in a tight loop.
func noBackoff(ctx context.Context, c *conn, fixed bool) {
	c.noBackoff = !fixed
	reportStatus(ctx, c)
}

// staleToken authenticates once and keeps the token after it expires. Given the password instead
// of a token, the library authenticates again.
func staleToken(ctx context.Context, c *conn, fixed bool) {
	if c.config.Username == "" {
		log.Print("ETCD_USERNAME is not set, so there is no token that could expire")
	} else if !fixed {
		token := authenticate(ctx, c)
		c.config.Token, c.config.Username, c.config.Password = token, "", ""
		c.failOver()
	}
	reportStatus(ctx, c)
}

func authenticate(ctx context.Context, c *conn) (token string) {
	c.retry(ctx, func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Authenticate(ctx, c.config.Username, c.config.Password)
		if err == nil {
			token = response.Token
		}
		return err
	})
	return token
}

// reportStatus is a node agent that alternately polls its configuration and publishes its status.
// Every attempt publishes a new sample, so no write is sent twice.
func reportStatus(ctx context.Context, c *conn) {
	sample := 0
	poll := func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Get(ctx, "/nodes/a/config")
		return err
	}
	publish := func(ctx context.Context, client *clientv3.Client) error {
		sample++
		_, err := client.Put(ctx, "/nodes/a/status", strconv.Itoa(sample))
		return err
	}
	for c.retry(ctx, poll) && tick(ctx) && c.retry(ctx, publish) && tick(ctx) {
	}
}
