package main

import (
	"context"
	"crypto/rand"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// resendWrite records orders, and counts them in the version of /orders/count. It resends a
// transaction after an ambiguous error, so it can count an order twice. The fix uses the order's
// key as an idempotency key.
func resendWrite(ctx context.Context, c *conn, fixed bool) {
	for tick(ctx) {
		id := rand.Text()
		order := "/orders/by-id/" + id
		c.retry(ctx, func(ctx context.Context, client *clientv3.Client) error {
			txn := client.Txn(ctx)
			if fixed {
				txn = txn.If(clientv3.Compare(clientv3.CreateRevision(order), "=", 0))
			}
			_, err := txn.Then(
				clientv3.OpPut(order, "placed"),
				clientv3.OpPut("/orders/count", id, clientv3.WithPrevKV()),
			).Commit()
			return err
		})
	}
}
