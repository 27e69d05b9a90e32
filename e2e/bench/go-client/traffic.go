package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"net"
	"os"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/encoding"
)

var traffic = flag.Bool("traffic", false, "execute the JSON commands on stdin, for quorate-sim-real")

// A command is a request of a scenario's traffic. The caller decides when to send it, and measures
// the result.
type command struct {
	ID, Client uint64
	Do         string
	Key, Value string
	Lease, TTL int64
	// The deadline of a request, or the keepalive timeout of a new client.
	Timeout   time.Duration
	Keepalive time.Duration
	Endpoints []string
	Source    net.IP
}

type reply struct {
	ID       uint64 `json:"id"`
	Error    string `json:"error,omitempty"`
	Response []byte `json:"response,omitempty"`
	IsLast   bool   `json:"is_last"`
}

var replyLock sync.Mutex

// runTraffic executes commands concurrently, until stdin ends.
func runTraffic() {
	clients := map[uint64]*clientv3.Client{}
	for commands := json.NewDecoder(os.Stdin); commands.More(); {
		var c command
		succeed(commands.Decode(&c))
		if c.Do == "connect" {
			clients[c.Client] = c.connect()
		}
		client := clients[c.Client]
		go func() {
			response, err := c.execute(client)
			c.reply(response, err, true)
		}()
	}
}

func (c command) connect() *clientv3.Client {
	// Like grpc-go's own dialer, this one leaves the timing of TCP keepalives to the kernel.
	kernelDefaults := net.KeepAliveConfig{Enable: true, Idle: -1, Interval: -1, Count: -1}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: c.Source}, KeepAliveConfig: kernelDefaults}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", address)
	}
	return must(clientv3.New(clientv3.Config{
		Endpoints:            c.Endpoints,
		DialKeepAliveTime:    c.Keepalive,
		DialKeepAliveTimeout: c.Timeout,
		DialOptions:          []grpc.DialOption{grpc.WithContextDialer(dial)},
		Logger:               zap.NewNop(),
	}))
}

func (c command) execute(client *clientv3.Client) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	switch c.Do {
	case "connect":
		return nil, waitUntilReady(client.ActiveConnection())
	case "put":
		response, err := client.Put(ctx, c.Key, c.Value)
		return (*pb.PutResponse)(response), err
	case "get":
		response, err := client.Get(ctx, c.Key)
		return (*pb.RangeResponse)(response), err
	case "grant":
		// Client.Grant makes the same call, but cannot choose the ID.
		request := &pb.LeaseGrantRequest{ID: c.Lease, TTL: c.TTL}
		response, err := clientv3.RetryLeaseClient(client).LeaseGrant(ctx, request, grpc.WaitForReady(true))
		return response, clientv3.ContextError(ctx, err)
	case "keep-alive":
		for range must(client.KeepAlive(context.Background(), clientv3.LeaseID(c.Lease))) {
			c.reply(nil, nil, false)
		}
		return nil, errors.New("the lease is lost")
	}
	return nil, errors.New("unknown command " + c.Do)
}

func waitUntilReady(connection *grpc.ClientConn) error {
	ctx, cancel := context.WithTimeout(context.Background(), verifyTimeout)
	defer cancel()
	connection.Connect()
	for state := connection.GetState(); state != connectivity.Ready; state = connection.GetState() {
		if !connection.WaitForStateChange(ctx, state) {
			return ctx.Err()
		}
	}
	return nil
}

func (c command) reply(response any, err error, isLast bool) {
	result := reply{ID: c.ID, IsLast: isLast}
	if err != nil {
		result.Error = err.Error()
	} else if response != nil {
		encoded := must(encoding.GetCodecV2("proto").Marshal(response))
		result.Response = encoded.Materialize()
	}
	replyLock.Lock()
	defer replyLock.Unlock()
	succeed(json.NewEncoder(os.Stdout).Encode(result))
}
