//go:build !client35

package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// list uses RangeStream, which the client library does not retry.
func (c *client) list(ctx context.Context, prefix string) (*clientv3.GetResponse, error) {
	stream, err := c.GetStream(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, err
	}
	return clientv3.GetStreamToGetResponse(stream)
}
