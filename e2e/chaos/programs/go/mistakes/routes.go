package main

import (
	"context"
	"fmt"
	"log"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const routesPrefix = "/routes/"

// watchFromNow resumes a broken watch without a start revision, and misses the events in the gap.
func watchFromNow(ctx context.Context, c *conn, fixed bool) {
	cacheRoutes(ctx, c, func(r *routeCache, compacted int64) {
		if compacted != 0 {
			r.list(ctx)
		} else if !fixed {
			r.next = 0
		}
	})
}

// watchFromHeader checks the cluster's health after a broken watch, and resumes from the revision
// in that response's header instead of the revision of the last event.
func watchFromHeader(ctx context.Context, c *conn, fixed bool) {
	cacheRoutes(ctx, c, func(r *routeCache, compacted int64) {
		if compacted != 0 {
			r.list(ctx)
			return
		}
		c.retry(ctx, func(ctx context.Context, client *clientv3.Client) error {
			response, err := client.Get(ctx, "/health")
			if err == nil && !fixed {
				r.next = response.Header.Revision + 1
			}
			return err
		})
	})
}

// ignoreCompaction skips to the oldest revision that is still available instead of listing again.
func ignoreCompaction(ctx context.Context, c *conn, fixed bool) {
	cacheRoutes(ctx, c, func(r *routeCache, compacted int64) {
		if compacted == 0 {
			return
		}
		if fixed {
			r.list(ctx)
		} else {
			r.next = compacted
		}
	})
}

// A routeCache is a gateway's copy of the routing table.
type routeCache struct {
	conn   *conn
	routes map[string]string
	next   int64 // The start revision of the next watch.
}

// cacheRoutes lists and then watches the routes while a writer changes them. It calls resume
// between watches, with the compaction revision if that canceled the watch, and otherwise with 0.
func cacheRoutes(ctx context.Context, c *conn, resume func(r *routeCache, compacted int64)) {
	go changeRoutes(ctx, newConn(c.config, 1))
	r := &routeCache{conn: c}
	r.list(ctx)
	for ctx.Err() == nil {
		var compacted int64
		_ = c.stream(ctx, func(ctx context.Context, client *clientv3.Client) (err error) {
			compacted, err = r.watch(ctx, client)
			return err
		})
		resume(r, compacted)
	}
	log.Printf("cached %d routes", len(r.routes))
}

func (r *routeCache) list(ctx context.Context) {
	r.conn.retry(ctx, func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Get(ctx, routesPrefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		r.routes = map[string]string{}
		for _, kv := range response.Kvs {
			r.routes[string(kv.Key)] = string(kv.Value)
		}
		r.next = response.Header.Revision + 1
		return nil
	})
}

// watch applies events until the stream fails. It uses the gRPC stream directly, because
// Client.Watch would resume by itself and hide most broken streams from the program.
func (r *routeCache) watch(ctx context.Context, client *clientv3.Client) (compacted int64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Routes change constantly, so silence suggests a dead stream or a partitioned member.
	idle := time.AfterFunc(timeout, cancel)
	defer idle.Stop()

	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	if err != nil {
		return 0, err
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key:           []byte(routesPrefix),
		RangeEnd:      []byte(clientv3.GetPrefixRangeEnd(routesPrefix)),
		StartRevision: r.next,
	}}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		return 0, err
	}
	for {
		response, err := stream.Recv()
		switch {
		case err != nil:
			return 0, err
		case response.CompactRevision != 0:
			return response.CompactRevision, rpctypes.ErrCompacted
		case response.Canceled:
			return 0, fmt.Errorf("the watch was canceled: %s", response.CancelReason)
		}
		idle.Reset(timeout)
		for _, event := range response.Events {
			r.apply(event)
			r.conn.recordSuccess()
		}
	}
}

func (r *routeCache) apply(event *clientv3.Event) {
	if event.Type == clientv3.EventTypeDelete {
		delete(r.routes, string(event.Kv.Key))
	} else {
		r.routes[string(event.Kv.Key)] = string(event.Kv.Value)
	}
	r.next = event.Kv.ModRevision + 1
}

// changeRoutes adds routes and removes some. It never overwrites a route, so later events cannot
// repair a cache that missed one, and it never resends a write.
func changeRoutes(ctx context.Context, c *conn) {
	for n := 0; tick(ctx); n++ {
		change := clientv3.OpPut(fmt.Sprint(routesPrefix, n), fmt.Sprint("backend-", n))
		if n%4 == 3 {
			change = clientv3.OpDelete(fmt.Sprint(routesPrefix, n-3))
		}
		_ = c.call(ctx, func(ctx context.Context, client *clientv3.Client) error {
			_, err := client.Do(ctx, change)
			return err
		})
	}
}
