// One round: a workload on fresh keys, a fault, the recovery and the checks.

package main

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// The workload continues for this time after a failover, and after the cluster has healed.
const observationTime = 100 * time.Millisecond

type round struct {
	*cluster
	fault    fault
	random   *rand.Rand
	workload *workload

	before, after    topology
	primary, replica *node // Nodes of the affected shard, by their roles before the fault.
	victim           *node // Either primary or replica.
	migrates         bool
	faultTime        time.Time
	successor        *node         // The first other node that acknowledged a write.
	outage           time.Duration // The time from the fault until that write.
	gap              time.Duration // The longest time in which the shard acknowledged no write.
}

func runRound(c *cluster, number int, f fault, archive *archive, report *report) {
	r := &round{cluster: c, fault: f, random: rand.New(rand.NewPCG(c.seed, uint64(number)))}
	shard := r.random.IntN(c.shards)
	r.workload = startWorkload(c, number, shard, r.random)
	r.awaitWrites()
	checkTTL := r.watchTTL(shard)
	if r.before = c.awaitHealed(); c.ok() {
		r.inject(shard)
	}
	c.network.heal()
	for _, n := range c.nodes {
		n.start()
	}
	c.logf("the fault has ended")
	r.after = c.awaitHealed()
	r.awaitWrites()
	r.workload.stop()
	r.gap = r.workload.longestGap(c.tags.fixed[shard])
	c.logf("round %d has ended: %s; the longest gap between writes was %v", number, f.name, r.gap)
	checkTTL()

	archive.verifySample(c, r.random)
	archive.add(r.workload)
	r.workload.check()
	if c.ok() {
		report.add(r)
	} else {
		fmt.Printf("round %d failed: %s\n", number, f.name)
		c.save(fmt.Sprintf("round-%d.txt", number), formatHistory(r.workload.history))
	}
}

func (r *round) inject(shard int) {
	r.primary = r.before.primaries[shard]
	r.replica = r.nodesOf(shard)[(r.primary.index+1+r.random.IntN(r.shardNodes-1))%r.shardNodes]
	r.victim = r.primary
	if r.fault.anyRole && r.random.IntN(8) == 0 {
		r.victim = r.replica
	}
	r.logf("round %d: %s of %v; the primary is %v",
		r.workload.round, r.fault.name, r.victim, r.primary)
	if r.migrates = r.shards > 1 && r.random.IntN(100) < r.migrationPercent; r.migrates {
		r.startMigration()
	}
	r.faultTime = time.Now()
	r.fault.inject(r)
}

// awaitWrites requires a new acknowledged write for each tag, so no round passes without writes.
func (r *round) awaitWrites() {
	since := time.Now()
	r.sleep(observationTime)
	for _, tag := range append([]tag{r.tags.moving}, r.tags.fixed...) {
		r.require(fmt.Sprintf("no write to %s was acknowledged", tag.name), func() error {
			_, err := r.workload.firstWrite(func(op operation) bool {
				return op.object.tag == tag && op.called.After(since)
			})
			return err
		})
	}
}

// requireRecovery requires that the shard accepts writes without the victim.
func (r *round) requireRecovery() {
	r.require(fmt.Sprintf("writes did not resume without %v", r.victim), r.checkRecovery)
	r.sleep(observationTime)
}

// allowRecovery is for faults during which the shard may remain unavailable or keep its primary.
func (r *round) allowRecovery() {
	if r.poll(3*r.nodeTimeout, r.checkRecovery) == nil {
		r.sleep(observationTime)
	}
}

func (r *round) checkRecovery() error {
	op, err := r.workload.firstWrite(func(op operation) bool {
		return op.client.node != nil && op.client.node != r.victim &&
			op.object.tag == r.fixedTag() && op.called.After(r.faultTime)
	})
	if err == nil && r.victim == r.primary {
		r.successor, r.outage = op.client.node, op.ended.Sub(r.faultTime)
		r.logf("writes resumed on %v after %v", r.successor, r.outage)
	}
	return err
}

// prepareLateReads connects to the victim. The returned function sends reads on those connections.
// A suspended primary thus finds reads in its sockets that began after the writes of its successor.
func (r *round) prepareLateReads() (send func()) {
	w := r.workload
	var clients []*client
	for range kinds {
		client := w.adopt(newPinnedClient(r.victim, 10*r.nodeTimeout))
		client.Ping(r.ctx)
		clients = append(clients, client)
	}
	return func() {
		for index, client := range clients {
			o := w.activeObject(r.fixedTag(), index)
			request := choose(r.random, readRequests(o.kind, o.key))
			w.spawn(func() { w.perform(client, o, request) })
		}
		r.sleep(10 * time.Millisecond)
	}
}

func (r *round) fixedTag() tag { return r.tags.fixed[r.primary.shard] }

func (r *round) upTo(limit time.Duration) time.Duration {
	return time.Duration(r.random.Int64N(int64(limit)))
}
