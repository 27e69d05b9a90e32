// Mistakes runs one of ten small etcd applications. Each has one bug, which --fixed corrects.
//
// The exit status is 0 whatever the cluster does, so a checker must find the bug in the traffic.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"quorate/programs/settings"
)

// A program runs until ctx ends.
type program func(ctx context.Context, c *conn, fixed bool)

var programs = map[string]program{
	"watch-from-now":    watchFromNow,
	"watch-from-header": watchFromHeader,
	"ignore-compaction": ignoreCompaction,
	"resend-write":      resendWrite,
	"lost-lock":         lostLock,
	"dead-lease":        deadLease,
	"no-failover":       noFailover,
	"no-timeout":        noTimeout,
	"no-backoff":        noBackoff,
	"stale-token":       staleToken,
}

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	flag.Usage = usage
	fixed := flag.Bool("fixed", false, "run the corrected program")
	seconds := flag.Float64("duration", 6, "run for this many `seconds`")
	if len(os.Args) < 2 || programs[os.Args[1]] == nil {
		usage()
	}
	if err := flag.CommandLine.Parse(os.Args[2:]); err != nil || flag.NArg() > 0 {
		usage()
	}
	config, err := settings.FromEnvironment()
	if err != nil {
		log.Fatal(err)
	}

	// A deadline on this context would reach the server as the timeout of every request.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	time.AfterFunc(time.Duration(*seconds*float64(time.Second)), cancel)
	c := newConn(config, 0)
	programs[os.Args[1]](ctx, c, *fixed)
	fmt.Printf("%d operations succeeded, %d failed\n", c.succeeded, c.failed)
}

func usage() {
	names := strings.Join(slices.Sorted(maps.Keys(programs)), "\n  ")
	fmt.Fprintf(os.Stderr, "Usage: mistakes NAME [--fixed] [--duration SECONDS]\n\nNames:\n  %s\n", names)
	os.Exit(2)
}

// tick paces a loop at 20 iterations per second. It returns false once the run is over.
func tick(ctx context.Context) bool {
	return sleep(ctx, 50*time.Millisecond)
}

func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
