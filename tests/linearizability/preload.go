// Slow disks and skewed clocks, which a library in the servers simulates, and the check of TTLs.

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"time"
)

const (
	watchedTTL = 30 * time.Minute
	// A failover may shorten a TTL by this much.
	ttlTolerance = time.Second
)

// The server ignores the first of these offsets. The last two would expire the watched key.
var clockOffsets = []time.Duration{
	400 * time.Millisecond, 3 * time.Second, time.Minute, time.Hour, 24 * time.Hour,
}

// slowDisks delays each fsync of one node or of all nodes, and then kills or isolates the primary.
func slowDisks(r *round) {
	slow := r.nodes
	if r.random.IntN(3) == 0 {
		slow = []*node{choose(r.random, r.nodesOf(r.primary.shard))}
	}
	for _, n := range slow {
		n.setPreloadValue("fsync-delay", r.nodeTimeout/20+r.upTo(r.nodeTimeout/4))
	}
	r.sleep(r.upTo(r.nodeTimeout))
	r.faultTime = time.Now()
	choose(r.random, []func(*round){kill, partition})(r)
	for _, n := range slow {
		n.setPreloadValue("fsync-delay", 0)
	}
}

// diskFault returns a fault that lasts while the named file exists.
func diskFault(name string) func(*round) {
	return func(r *round) {
		r.victim.setPreloadValue(name, 0)
		r.requireRecovery()
		if err := os.Remove(filepath.Join(r.victim.dir(), name)); err != nil {
			r.fail(err)
		}
	}
}

// skewClock restarts a replica with another clock, and then replaces the primary. The node keeps
// that clock, so the faults of later rounds also meet nodes that disagree about the time.
func skewClock(r *round) {
	r.replica.kill()
	sign := choose(r.random, []time.Duration{-1, 1})
	r.replica.setPreloadValue("clock-offset", sign*choose(r.random, clockOffsets))
	r.replica.start()
	// A replica that has kept its data can be elected before it has heard from the primary.
	if r.persistence == "always" && r.random.IntN(3) == 0 {
		r.faultTime = time.Now()
		kill(r)
		return
	}
	if t := r.awaitHealed(); !r.ok() || t.primaries[r.primary.shard] != r.primary {
		return
	}
	r.faultTime = time.Now()
	if r.random.IntN(2) == 0 {
		kill(r)
	} else {
		r.promoteReplica()
		r.allowRecovery()
	}
}

// watchTTL writes a key with a TTL. The returned function checks that the TTL has not decreased by
// more than the time that has passed.
func (r *round) watchTTL(shard int) (check func()) {
	if !r.strong() {
		return func() {}
	}
	o := object{tag: r.tags.fixed[shard]}
	o.key = fmt.Sprintf("%s%s:%d:ttl", keyPrefix, o.tag.name, r.workload.round)
	call := func(args ...any) (op operation) {
		client := newFinalReader(r.cluster)
		defer client.Close()
		r.require(fmt.Sprint(args, " did not succeed"), func() error {
			if op = r.perform(client, o, request{commands: []command{args}}); op.outcome != acknowledged {
				return errors.New(op.reply)
			}
			return nil
		})
		return op
	}
	started := time.Now()
	call("SET", o.key, "owner", "PX", watchedTTL.Milliseconds())
	return func() {
		op := call("PTTL", o.key)
		ttlMs, _ := strconv.ParseInt(op.reply, 10, 64)
		expected := watchedTTL - op.ended.Sub(started)
		if r.ok() && ttlMs < (expected-ttlTolerance).Milliseconds() {
			r.violation(fmt.Sprintf("PTTL %s is %s instead of %d",
				o.key, op.reply, expected.Milliseconds()))
		}
	}
}

func (c *cluster) compilePreload() (err error) {
	if !slices.ContainsFunc(c.faults, func(f fault) bool { return f.needsPreload }) {
		return nil
	}
	if c.preload, err = filepath.Abs(filepath.Join(c.dir, "preload.so")); err != nil {
		return err
	}
	compiler := exec.Command("cc", "-shared", "-fPIC", "-o", c.preload, c.preloadSource, "-ldl")
	if output, err := compiler.CombinedOutput(); err != nil {
		return fmt.Errorf("could not compile %s: %w: %s", c.preloadSource, err, output)
	}
	return nil
}

// setPreloadValue writes one of the files that the library reads.
func (n *node) setPreloadValue(name string, value time.Duration) {
	n.cluster.logf("%v: %s is %d ms", n, name, value.Milliseconds())
	text := strconv.FormatInt(value.Milliseconds(), 10)
	if err := os.WriteFile(filepath.Join(n.dir(), name), []byte(text), 0o644); err != nil {
		n.cluster.fail(err)
	}
}
