package main

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	nodeLeaseBytes    = 500
	nodeLeaseInterval = 10 * time.Second
	eventBytes        = 700
	namespaces        = 500
	// A value starts with the due time of its write.
	timestampBytes = 8
)

// Values are cut from this random hexadecimal text, so an update shares nothing with the old value.
var valueText = sync.OnceValue(func() []byte {
	random := make([]byte, 8<<20+*objectBytes)
	must(rand.NewChaCha8([32]byte{}).Read(random))
	return hex.AppendEncode(nil, random)
})

// A resource is a kind of Kubernetes object. Every API server has one watch on it.
type resource struct {
	prefix          string
	valueBytes      int
	writesPerSecond float64
	// All keys, which have equal lengths. One allocation spares the garbage collector a scan.
	keys     []byte
	keyBytes int
	// The last known mod revision of each object.
	revisions []atomic.Int64
	// The objects in the order of their updates.
	order []int
	// Whether each write creates an object with a lease. Then keys holds only the keys' prefixes.
	isEphemeral bool
	watches     []*cacheWatch
}

func newNodeLeases() *resource {
	rate := float64(*nodeCount) / nodeLeaseInterval.Seconds()
	return newResource("leases", *nodeCount, nodeLeaseBytes, rate, func(node int) string {
		return fmt.Sprintf("kube-node-lease/ip-10-%03d-%03d-%03d.ec2.internal", node>>16, node>>8&255, node&255)
	})
}

func newLargeObjects() *resource {
	return newResource(*objectKind, *objectCount, *objectBytes, *objectRate, namespacedName)
}

func newEvents() *resource {
	events := newResource("events", *objectCount, eventBytes, *eventRate, namespacedName)
	events.isEphemeral = true
	return events
}

func newResource(kind string, count, valueBytes int, rate float64, name func(int) string) *resource {
	r := &resource{
		prefix:          *prefix + "/" + kind + "/",
		valueBytes:      valueBytes,
		writesPerSecond: rate,
		revisions:       make([]atomic.Int64, count),
		order:           rand.New(rand.NewPCG(1, 1)).Perm(count),
	}
	for object := range count {
		r.keys = append(append(r.keys, r.prefix...), name(object)...)
	}
	r.keyBytes = len(r.keys) / count
	return r
}

// namespacedName names an object like a pod of a Deployment with 50 replicas.
func namespacedName(object int) string {
	// Multiplying by an odd number permutes the 32-bit integers, so the names are unique.
	const scramble = 2654435761
	deployment := object / 50
	return fmt.Sprintf("team-namespace-%03d/service-deployment-%08x-%08x",
		deployment%namespaces, uint32(deployment)*scramble, uint32(object)*scramble)
}

func (r *resource) key(object int) []byte {
	return r.keys[object*r.keyBytes:][:r.keyBytes:r.keyBytes]
}

func (r *resource) appendValue(buffer []byte, due time.Duration) []byte {
	text, length := valueText(), r.valueBytes-timestampBytes
	buffer = binary.BigEndian.AppendUint64(buffer, uint64(due))
	return append(buffer, text[rand.IntN(len(text)-length):][:length]...)
}

func dueTime(value []byte) time.Duration {
	return time.Duration(binary.BigEndian.Uint64(value))
}
