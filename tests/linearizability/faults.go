// The faults. Each begins in a healed cluster, and destroys at most one copy of the data. When a
// fault returns, the round opens all links and starts the nodes that are down.

package main

import (
	"syscall"
	"time"
)

type fault struct {
	name       string
	inject     func(*round)
	weight     int
	anyRole    bool // The victim is sometimes a replica.
	needsFsync bool
}

var allFaults = []fault{
	{name: "kill", inject: kill, weight: 3, anyRole: true},
	{name: "kill-restart", inject: killAndRestart, weight: 1, anyRole: true},
	{name: "kill-all", inject: killAll, weight: 1, needsFsync: true},
	{name: "wipe", inject: wipe, weight: 1, anyRole: true},
	{name: "restart", inject: restart, weight: 1, anyRole: true},
	{name: "suspend", inject: suspend, weight: 3, anyRole: true},
	{name: "partition", inject: partition, weight: 3, anyRole: true},
	{name: "one-way", inject: partitionOneWay, weight: 2, anyRole: true},
	{name: "random-links", inject: holdRandomLinks, weight: 1},
	{name: "unreplicated-write", inject: unreplicatedWrite, weight: 1},
	{name: "stale-replica", inject: killWithStaleReplica, weight: 1},
	{name: "successor", inject: suspendSuccessor, weight: 1},
	{name: "failover", inject: manualFailover, weight: 2},
}

func kill(r *round) {
	r.victim.kill()
	r.requireRecovery()
}

// killAndRestart restarts the victim before or during the election.
func killAndRestart(r *round) {
	r.victim.kill()
	r.sleep(r.upTo(r.nodeTimeout * 3 / 2))
}

func killAll(r *round) {
	for _, n := range r.nodes {
		n.signal(syscall.SIGKILL)
	}
	for _, n := range r.nodes {
		n.kill()
	}
	for _, index := range r.random.Perm(len(r.nodes)) {
		r.nodes[index].start()
	}
}

func wipe(r *round) {
	kill(r)
	r.replace(r.victim)
}

func restart(r *round) {
	r.victim.shutDown()
	if r.random.IntN(2) == 0 {
		r.requireRecovery()
	}
}

func suspend(r *round) {
	sendReads := r.prepareLateReads()
	r.victim.signal(syscall.SIGSTOP)
	if r.random.IntN(2) == 0 {
		// The victim resumes without messages about the election, so it depends on its lease.
		r.isolateVictim(held)
	}
	r.faultTime = time.Now()
	r.requireRecovery()
	sendReads()
	r.victim.signal(syscall.SIGCONT)
	r.sleep(observationTime)
}

func partition(r *round) {
	r.isolateVictim(choose(r.random, []linkState{held, cut}))
	r.requireRecovery()
}

func partitionOneWay(r *round) {
	inbound := r.random.IntN(2) == 0
	r.logf("holding one direction; inbound: %v", inbound)
	r.network.set(held, func(from, to int) bool {
		return r.inMinority(to) == inbound && r.inMinority(from) != inbound
	})
	r.allowRecovery()
}

// holdRandomLinks creates a partial partition, in which the voters may have no majority.
func holdRandomLinks(r *round) {
	var links []link
	r.network.set(held, func(from, to int) bool {
		selected := max(from, to) < len(r.nodes) && r.random.IntN(3) == 0
		if selected {
			links = append(links, link{from, to})
		}
		return selected
	})
	r.logf("holding the links %v", links)
	r.allowRecovery()
}

// unreplicatedWrite sends a write to a primary that cannot reach its replicas, and then isolates
// the primary. The default mode always acknowledges and loses this write.
func unreplicatedWrite(r *round) {
	r.network.set(cut, func(from, to int) bool {
		return from == r.primary.index && to < len(r.nodes) && r.nodes[to].shard == r.primary.shard
	})
	w := r.workload
	o, client := w.addObject(register, r.fixedTag()), w.adopt(newPinnedClient(r.primary, time.Minute))
	write := func() { w.perform(client, o, set(o.key, "unreplicated")) }
	if !r.strong() {
		write()
		r.isolateVictim(cut)
		r.requireRecovery()
		return
	}
	// The primary holds the reply. If it removes its replicas from the in-sync set before it is
	// isolated, no replica can be elected.
	w.spawn(write)
	r.sleep(r.upTo(r.nodeTimeout * 3 / 2))
	r.isolateVictim(cut)
	r.allowRecovery()
}

// killWithStaleReplica kills the primary before or after it has removed an unreachable replica.
func killWithStaleReplica(r *round) {
	r.logf("cutting the link to %v", r.replica)
	r.network.set(cut, func(from, to int) bool {
		return from == r.primary.index && to == r.replica.index
	})
	r.sleep(r.upTo(2 * r.nodeTimeout))
	r.faultTime = time.Now()
	kill(r)
}

// suspendSuccessor suspends the new primary while the old primary returns with stale data.
func suspendSuccessor(r *round) {
	if partition(r); !r.ok() {
		return
	}
	r.successor.signal(syscall.SIGSTOP)
	r.network.heal()
	r.sleep(r.nodeTimeout + r.upTo(2*r.nodeTimeout))
	r.successor.signal(syscall.SIGCONT)
}

func manualFailover(r *round) {
	// The server may refuse or abandon a manual failover, for example during a migration.
	_, err := r.replica.call("CLUSTER", "FAILOVER")
	r.logf("requested a failover to %v: error %v", r.replica, err)
	r.allowRecovery()
}

func (r *round) isolateVictim(state linkState) {
	r.logf("isolating %v; connections are closed: %v", r.victim, state == cut)
	r.network.set(state, func(from, to int) bool { return r.inMinority(from) != r.inMinority(to) })
}

func (r *round) inMinority(party int) bool {
	return party == r.victim.index || party == r.minorityClients()
}
