// Measures the cost of the same control plane on Quorate and on etcd.

package kubernetes

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const rounds = 3

type figure struct {
	name  string
	value float64
}

func TestComparison(t *testing.T) {
	// For each server, the scale-up and then the rounds.
	var results [][][]figure
	for _, variable := range []string{"QUORATE", "ETCD"} {
		t.Run(variable, func(t *testing.T) {
			c := startControlPlane(t, build{variable: variable})
			phases := [][]figure{c.measure(t, func() { c.scaleUp(t) })}
			c.underLoad(t, func() {
				for range rounds {
					phases = append(phases, c.measure(t, func() { time.Sleep(*period) }))
				}
			})
			if exited, health := c.restartControllers(t), c.observer.takeHealth(); exited+health.notReady > 0 {
				t.Errorf("%d controllers exited, and %d nodes became NotReady", exited, health.notReady)
			}
			c.checkCaches(t)
			pods, err := c.members[0].etcd.Get(t.Context(), "/registry/pods/", clientv3.WithFirstKey()...)
			must(t, err)
			t.Logf("%d nodes, %d pods of %d bytes", *nodeCount, pods.Count, len(pods.Kvs[0].Value))
			results = append(results, phases)
		})
	}
	if len(results) == 2 {
		printComparison("Scale-up", results[0][:1], results[1][:1])
		printComparison("Rollouts", results[0][1:], results[1][1:])
	}
}

// measure returns the store's costs during phase, summed over the members.
func (c *controlPlane) measure(t *testing.T, phase func()) []figure {
	before, start, cpu, written := c.scrape(t), time.Now(), c.cpuSeconds(t), c.sumField(t, "io", "write_bytes")
	phase()
	cpu, written, took := c.cpuSeconds(t)-cpu, c.sumField(t, "io", "write_bytes")-written, time.Since(start)
	after := c.scrape(t)
	latency := func(suffix, label string) float64 {
		return after.increase(before, "etcd_request_duration_seconds_"+suffix, label)
	}
	requests := latency("count", "")
	figures := []figure{
		{"Duration, s", took.Seconds()},
		{"Requests", requests},
		{"CPU time, s", cpu},
		{"CPU time per request, ms", 1e3 * cpu / requests},
		{"Disk writes, MB", written / 1e6},
		{"Resident memory, MB", c.sumField(t, "status", "VmRSS") * 1024 / 1e6},
		{"The same without mapped files", c.sumField(t, "status", "RssAnon") * 1024 / 1e6},
		{"Mean latency, ms", 1e3 * latency("sum", "") / requests},
		// The buckets are too wide for percentiles.
		{"Requests over 25 ms, %", 100 - 100*latency("bucket", `le="0.025"`)/requests},
	}
	t.Log(figures)
	return figures
}

func (s *store) cpuSeconds(t *testing.T) (sum float64) {
	for _, m := range s.members {
		// utime and stime, in hundredths of a second.
		stat := strings.Fields(m.procFile(t, "stat"))
		sum += (parseNumber(t, stat[13]) + parseNumber(t, stat[14])) / 100
	}
	return sum
}

func (s *store) sumField(t *testing.T, file, name string) (sum float64) {
	for _, m := range s.members {
		_, value, _ := strings.Cut(m.procFile(t, file), "\n"+name+":")
		sum += parseNumber(t, value)
	}
	return sum
}

// printComparison prints the medians, their ratio, and the range of the ratios of single rounds.
func printComparison(title string, ours, etcd [][]figure) {
	fmt.Printf("\n| %s | Quorate | etcd | Ratio |\n|---|--:|--:|--:|\n", title)
	for row, figure := range ours[0] {
		var a, b, ratios []float64
		for round := range ours {
			a, b = append(a, ours[round][row].value), append(b, etcd[round][row].value)
			ratios = append(ratios, a[round]/b[round])
		}
		slices.Sort(a)
		slices.Sort(b)
		middle := len(a) / 2
		fmt.Printf("| %s | %.2f | %.2f | %.2f (%.2f–%.2f) |\n",
			figure.name, a[middle], b[middle], a[middle]/b[middle], slices.Min(ratios), slices.Max(ratios))
	}
}
