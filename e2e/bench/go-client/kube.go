package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"time"
)

const minAPIServers = 3

var (
	nodeCount    = flag.Int("nodes", 0, "send the storage traffic of a Kubernetes cluster with this many nodes")
	objectKind   = flag.String("object-kind", "pods", "with -nodes, the key segment of the large objects")
	objectCount  = flag.Int("objects", 1, "with -nodes, the number of large objects")
	objectBytes  = flag.Int("object-bytes", 10_000, "with -nodes, the size of a large object")
	objectRate   = flag.Float64("object-rate", 1, "with -nodes, the updates of large objects per second")
	eventRate    = flag.Float64("event-rate", 0, "with -nodes, the new Event objects per second")
	compactEvery = flag.Duration("compaction", 5*time.Minute, "with -nodes, the compaction interval")
)

// A controlPlane emulates the API servers of a Kubernetes cluster.
type controlPlane struct {
	members   int
	servers   []*kubeAPIServer
	resources []*resource
	// The large objects, which the list reads.
	objects *resource

	// Guards the following fields, and the mutable state of API servers and watches.
	mutex  sync.Mutex
	report report
	// The fraction of the full write rate to send.
	share float64
}

// runControlPlane executes one command per input line, until the input ends. The command "report"
// prints a report. Any other starts a task, whose end a later report shows.
func runControlPlane(endpoints []string) {
	if *objectCount < 1 || *objectBytes < timestampBytes || *objectRate <= 0 || *compactEvery <= 0 {
		log.Fatal("set -objects, -object-rate and -compaction above 0, and -object-bytes to at least 8")
	}
	// The members need the CPU time more than the memory.
	debug.SetGCPercent(300)
	plane := newControlPlane(endpoints)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if command := lines.Text(); command == "report" {
			fmt.Println(string(must(json.Marshal(plane.takeReport()))))
		} else {
			go func() { plane.finishTask(plane.runTask(command)) }()
		}
	}
}

func newControlPlane(endpoints []string) *controlPlane {
	p := &controlPlane{members: len(endpoints), report: newReport(), share: 1, objects: newLargeObjects()}
	p.resources = []*resource{newNodeLeases(), p.objects}
	if *eventRate > 0 {
		p.resources = append(p.resources, newEvents())
	}
	for i := range max(minAPIServers, len(endpoints)) {
		p.servers = append(p.servers, newKubeAPIServer(endpoints[i%len(endpoints)]))
	}
	return p
}

func (p *controlPlane) runTask(command string) error {
	name, argument, _ := strings.Cut(command, " ")
	switch name {
	case "fill":
		return p.fill()
	case "start":
		return p.start()
	case "list":
		return p.listObjects()
	case "snapshot":
		return p.saveSnapshot()
	case "leave":
		p.forServersOf(must(strconv.Atoi(argument)), p.leave)
	case "rejoin":
		p.forServersOf(must(strconv.Atoi(argument)), p.rejoin)
	case "share":
		p.setShare(must(strconv.ParseFloat(argument, 64)))
	case "drain":
		p.drain()
	default:
		return fmt.Errorf("unknown command %q", command)
	}
	return nil
}

// forServersOf calls action for each API server that is connected to a member.
func (p *controlPlane) forServersOf(member int, action func(*kubeAPIServer)) {
	for i := member; i < len(p.servers); i += p.members {
		action(p.servers[i])
	}
}

// start opens the watches, and begins the writes and compactions.
func (p *controlPlane) start() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	revision, err := p.servers[0].currentRevision(ctx)
	if err != nil {
		return err
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, server := range p.servers {
		for _, r := range p.resources {
			w := newCacheWatch(revision)
			server.watches, r.watches = append(server.watches, w), append(r.watches, w)
			go p.follow(server, r, w)
		}
		go p.requestProgress(server)
	}
	go p.pace()
	go p.compactPeriodically(revision)
	return nil
}

func (p *controlPlane) setShare(share float64) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.share = share
}

// drain stops the writes, and waits until every acknowledged one is delivered or counted as lost.
func (p *controlPlane) drain() {
	p.setShare(0)
	for _, server := range p.servers {
		p.waitUntil(func() bool { return server.pending == 0 })
	}
	for _, server := range p.servers {
		p.waitUntil(func() bool { return server.backlogAge(sinceStart()) == 0 })
	}
}

// waitUntil polls a condition while holding the mutex.
func (p *controlPlane) waitUntil(condition func() bool) {
	for ; ; time.Sleep(20 * time.Millisecond) {
		p.mutex.Lock()
		isMet := condition()
		p.mutex.Unlock()
		if isMet {
			return
		}
	}
}

var processStart = time.Now()

// sinceStart is the monotonic clock of due times.
func sinceStart() time.Duration {
	return time.Since(processStart)
}
