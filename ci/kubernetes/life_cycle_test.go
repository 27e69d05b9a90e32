// Runs one cluster's whole life under load: migration, upgrade, faults, restore and rollback.

package kubernetes

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// Every node renews its lease within this time, so a step's effects are counted for that step.
const settleTime = 11 * time.Second

type lifeCycle struct {
	*controlPlane
	t            *testing.T
	acknowledged []probe
	scraped      metrics // From the end of the last step, because a scrape blocks while the store is down.
	// Whether a NotReady node or a lost controller lease is only reported. A lost object always fails.
	toleratesOutage bool
}

func TestLifeCycle(t *testing.T) {
	backups := t.TempDir()
	flags := []string{"--auto-rejoin", "--backup-dir=" + backups}
	l := &lifeCycle{t: t, controlPlane: startControlPlane(t, build{variable: "OLD_ETCD"})}
	l.scaleUp(t)
	l.scraped = l.scrape(t)
	l.observer.takeHealth()

	fmt.Println("| Step | Seconds | Failed probes | Slowest probe, s | 5xx | 429 | Longest node lease gap, s | NotReady | Lost leases |")
	l.step("Migrate to the last release", func() { l.replaceBinaries(build{"RELEASED", flags}) })
	l.step("Upgrade", func() { l.replaceBinaries(build{"QUORATE", flags}) })
	l.faults("Quorate", func(*member, *member) {})
	l.checkCaches(t)
	l.restore(backups)
	l.step("Roll back to etcd", func() { l.replaceBinaries(build{variable: "ETCD"}) })
	l.checkCaches(t)

	l.toleratesOutage = true
	l.faults("etcd", l.replaceMember)
	l.checkCaches(t)
	t.Logf("every member has the %d acknowledged objects", len(l.acknowledged))
}

// step runs action under load, reports its effect on clients, and checks that no write is lost.
func (l *lifeCycle) step(name string, action func()) {
	t := l.t
	before, start, lostLeases := l.scraped, time.Now(), 0
	probes := l.underLoad(t, func() {
		action()
		l.awaitHealthy(t)
		lostLeases += l.restartControllers(t)
		time.Sleep(settleTime)
	})
	lostLeases += l.restartControllers(t)
	after, health := l.scrape(t), l.observer.takeHealth()
	l.scraped = after
	responses := func(label string) float64 { return after.increase(before, "apiserver_request_total", label) }
	failed, slowest := 0, time.Duration(0)
	for _, probe := range probes {
		slowest = max(slowest, probe.end.Sub(probe.start))
		if probe.version == "" {
			failed++
		} else {
			l.acknowledged = append(l.acknowledged, probe)
		}
	}
	fmt.Printf("| %s | %.0f | %d of %d | %.1f | %.0f of %.0f | %.0f | %.0f | %d | %d |\n",
		name, time.Since(start).Seconds(), failed, len(probes), slowest.Seconds(),
		responses(`code="5`), responses(""), responses(`code="429"`),
		health.longestGap.Seconds(), health.notReady, lostLeases)
	if !l.toleratesOutage && (health.notReady+lostLeases > 0 || failed == len(probes)) {
		t.Errorf("the step %q caused an outage", name)
	}
	for _, m := range l.members {
		stored := m.versions(t, "configmaps")
		for _, probe := range l.acknowledged {
			if stored[probe.key] != probe.version {
				t.Fatalf("lost write: %s has %s at version %q instead of %s", m.name, probe.key, stored[probe.key], probe.version)
			}
		}
	}
}

func (l *lifeCycle) replaceBinaries(server build) {
	for _, m := range l.members {
		m.stop(l.t)
		m.install(l.t, server)
		m.start(l.t)
		l.awaitHealthy(l.t)
	}
}

// faults injects each fault once. readmit does what an operator must do after a volume is lost.
func (l *lifeCycle) faults(server string, readmit func(lost, survivor *member)) {
	t := l.t
	fault := func(name string, inject func(leader, follower *member)) {
		l.step(server+": "+name, func() { inject(l.awaitHealthy(t)) })
	}
	fault("leader killed", func(leader, _ *member) {
		leader.kill(t)
		time.Sleep(*period)
		leader.start(t)
	})
	fault("leader's disk hung", func(leader, _ *member) {
		tracer := newProcess(t, server+"-strace", "STRACE", "-f", "-e", "trace=fsync,fdatasync", "-e", "signal=none",
			"-e", "inject=fsync,fdatasync:delay_enter=3600s", "-p", strconv.Itoa(leader.running.Process.Pid))
		tracer.start(t)
		time.Sleep(*period)
		tracer.kill(t)
		if !strings.Contains(readFile(t, tracer.log), "sync(") {
			t.Fatal("strace delayed no fsync")
		}
	})
	fault("link cut", func(leader, follower *member) {
		rules := func(verb string) {
			ip(t, "rule %s from %s to %s blackhole", verb, leader.ip, follower.ip)
			ip(t, "rule %s from %s to %s blackhole", verb, follower.ip, leader.ip)
		}
		rules("add")
		time.Sleep(*period)
		rules("delete")
	})
	fault("volume lost", func(leader, follower *member) {
		follower.kill(t)
		must(t, os.RemoveAll(follower.dataDir))
		readmit(follower, leader)
		follower.start(t)
	})
	fault("runaway client", func(_, _ *member) { l.runAway("runaway-" + strings.ToLower(server)) })
}

func (l *lifeCycle) replaceMember(lost, survivor *member) {
	eventually(l.t, "the replacement of "+lost.name, func(ctx context.Context) error {
		list, err := survivor.etcd.MemberList(ctx)
		if err != nil {
			return err
		}
		for _, old := range list.Members {
			if slices.Contains(old.PeerURLs, lost.peerURL()) {
				_, err = survivor.etcd.MemberRemove(ctx, old.ID)
			}
		}
		if err == nil {
			_, err = survivor.etcd.MemberAdd(ctx, []string{lost.peerURL()})
		}
		return err
	})
	lost.arguments = append(lost.arguments, "--initial-cluster-state=existing")
}

// runAway creates 1,000 objects of 100 KB as fast as 32 workers can, and then deletes them.
func (l *lifeCycle) runAway(namespace string) {
	l.api.call(l.t, "POST", "/api/v1/namespaces", named(namespace))
	var workers sync.WaitGroup
	for worker := range 32 {
		workers.Go(func() {
			var created []string
			for number := worker; number < 1000; number += 32 {
				name := strconv.Itoa(number)
				if l.createConfigMap(l.t.Context(), namespace, name, strings.Repeat(rand.Text(), 100_000/26)) != "" {
					created = append(created, name)
				}
			}
			for _, name := range created {
				l.api.call(l.t, "DELETE", "/api/v1/namespaces/"+namespace+"/configmaps/"+name, nil)
			}
		})
	}
	workers.Wait()
}

// restore returns the store to an earlier time. The API server and the informers keep running.
func (l *lifeCycle) restore(backups string) {
	t := l.t
	var target time.Time
	l.step("No fault", func() {
		time.Sleep(2 * time.Second)
		target = time.Now()
	})
	// The documented accuracy of `--time` is one second.
	discarded := slices.DeleteFunc(slices.Clone(l.acknowledged), func(p probe) bool { return p.start.Sub(target) <= time.Second })
	l.acknowledged = slices.DeleteFunc(l.acknowledged, func(p probe) bool { return target.Sub(p.end) <= time.Second })
	for _, m := range l.members {
		m.kill(t)
	}
	l.toleratesOutage = true
	defer func() { l.toleratesOutage = false }()
	l.step("Restore to a point in time", func() {
		for _, m := range l.members {
			must(t, os.RemoveAll(m.dataDir))
			run(t, fromEnvironment(t, "QUORATEUTL"), "backup", "restore", backups, "--time="+target.UTC().Format(time.RFC3339Nano),
				"--data-dir="+m.dataDir, "--name="+m.name, "--initial-advertise-peer-urls="+m.peerURL(), initialCluster,
				"--initial-cluster-token=restored", "--bump-revision=1000000000", "--mark-compacted")
		}
		for _, m := range l.members {
			m.start(t)
		}
		eventually(t, "the informers to list again", func(context.Context) error {
			if _, exists, _ := l.observer.caches["configmaps"].GetByKey(discarded[0].key); exists {
				return errors.New("a discarded object is still cached")
			}
			return nil
		})
	})
	stored := l.members[0].versions(t, "configmaps")
	if slices.ContainsFunc(discarded, func(p probe) bool { return stored[p.key] != "" }) {
		t.Error("the restore kept an object from after its target time")
	}
	l.checkCaches(t)
	l.observer.takeHealth()
}
