//go:build client35

package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// list uses Range, because version 3.5 of the client has no RangeStream.
func (c *client) list(ctx context.Context, prefix string) (*clientv3.GetResponse, error) {
	return c.Get(ctx, prefix, clientv3.WithPrefix())
}
