package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	checkTimeout    = 20 * time.Second
	checkTTLSeconds = 60
)

// check runs the steps that README.md lists under "Checks".
func check(config clientv3.Config, key string) error {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	put, err := client.Put(ctx, key, "created")
	if err != nil {
		return err
	}
	responses := client.Watch(ctx, key, clientv3.WithRev(put.Header.Revision))
	if err := attachAndRevoke(ctx, client, key); err != nil {
		return err
	}
	expected := []string{"PUT created", "PUT leased", "DELETE "}
	var received []string
	for response := range responses {
		for _, event := range response.Events {
			received = append(received, fmt.Sprintf("%s %s", event.Type, event.Kv.Value))
		}
		if len(received) >= len(expected) {
			break
		}
	}
	if !slices.Equal(received, expected) {
		return fmt.Errorf("the watch returned %q", received)
	}
	return nil
}

// attachAndRevoke attaches the key to a lease in a transaction, and renews and revokes the lease.
func attachAndRevoke(ctx context.Context, client *clientv3.Client, key string) error {
	lease, err := client.Grant(ctx, checkTTLSeconds)
	if err != nil {
		return err
	}
	txn, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value(key), "=", "created")).
		Then(clientv3.OpPut(key, "leased", clientv3.WithLease(lease.ID))).
		Commit()
	if err != nil {
		return err
	}
	if !txn.Succeeded {
		return errors.New("the transaction's comparison failed")
	}
	renewed, err := client.KeepAliveOnce(ctx, lease.ID)
	if err != nil {
		return err
	}
	if renewed.TTL != checkTTLSeconds {
		return fmt.Errorf("the keep-alive returned the TTL %d", renewed.TTL)
	}
	_, err = client.Revoke(ctx, lease.ID)
	return err
}
