// The faults. Each begins in a healed cluster, and leaves at least one in-sync copy of the data
// intact. When a fault returns, the round opens all links and starts the nodes that are down.

package main

import (
	"errors"
	"strings"
	"syscall"
	"time"
)

type fault struct {
	name         string
	inject       func(*round)
	weight       int
	anyRole      bool // The victim is sometimes a replica.
	needsAOF     bool
	needsFsync   bool
	needsPreload bool
	isSickness   bool // Only consensus replaces such a primary.
	exitsAlways  bool // With appendfsync always, the server exits instead.
}

var allFaults = []fault{
	{name: "kill", inject: kill, weight: 3, anyRole: true},
	{name: "kill-restart", inject: killAndRestart, weight: 1, anyRole: true},
	{name: "kill-all", inject: killAll, weight: 1, needsFsync: true},
	{name: "wipe", inject: wipe, weight: 1, anyRole: true},
	{name: "restart", inject: restart, weight: 1, anyRole: true},
	{name: "suspend", inject: suspend, weight: 3, anyRole: true},
	{name: "partition", inject: partition, weight: 3, anyRole: true},
	{name: "reject", inject: partitionWithRefusals, weight: 2},
	{name: "one-way", inject: partitionOneWay, weight: 2, anyRole: true},
	{name: "random-links", inject: holdRandomLinks, weight: 1},
	{name: "unreplicated-write", inject: unreplicatedWrite, weight: 1},
	{name: "stale-replica", inject: killWithStaleReplica, weight: 1},
	{name: "successor", inject: suspendSuccessor, weight: 1},
	{name: "failover", inject: manualFailover, weight: 2},
	{name: "cut-off", inject: cutOffFromReplicas, weight: 1},
	{name: "stalls", inject: stallReplica, weight: 1},
	{name: "slow-disk", inject: slowDisks, weight: 1, needsPreload: true},
	{name: "clock-skew", inject: skewClock, weight: 2, needsPreload: true},
	{name: "hung-disk", inject: diskFault("disk-hangs"), weight: 2, anyRole: true, isSickness: true,
		needsAOF: true, needsPreload: true},
	{name: "full-disk", inject: diskFault("disk-is-full"), weight: 1, anyRole: true, isSickness: true,
		needsAOF: true, needsPreload: true, exitsAlways: true},
	{name: "client-port", inject: cutClientPort, weight: 1, anyRole: true, isSickness: true},
	{name: "client-proxy", inject: stallClientProxy, weight: 1, isSickness: true},
	{name: "bus-egress", inject: cutBusEgress, weight: 1, anyRole: true, isSickness: true},
	{name: "truncate", inject: truncate, weight: 2, anyRole: true, needsAOF: true},
	{name: "truncate-all", inject: killAllAndTruncate, weight: 2, needsFsync: true},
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
	r.killNodes()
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

// partitionWithRefusals acts as a firewall that rejects connections. The replicas take the primary
// for dead, so only their promises keep them from serving while it has a lease.
func partitionWithRefusals(r *round) {
	r.network.setRefusing(r.primary.index, true)
	r.isolateVictim(cut)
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
	if r.group {
		n := choose(r.random, r.nodes)
		r.logf("sent SENTINEL FAILOVER to %v: error %v", n, n.sentinel.Failover(r.ctx, groupName).Err())
	} else {
		r.promoteReplica()
	}
	r.allowRecovery()
}

// cutOffFromReplicas leaves the primary its clients and the nodes of the other shards.
func cutOffFromReplicas(r *round) {
	state := choose(r.random, []linkState{held, cut})
	r.logf("separating %v from its replicas; connections are closed: %v", r.primary, state == cut)
	r.network.set(state, func(from, to int) bool {
		return (from == r.primary.index || to == r.primary.index) &&
			max(from, to) < len(r.nodes) && r.nodes[from].shard == r.nodes[to].shard
	})
	if r.strong() {
		r.requireRecovery()
	} else {
		r.allowRecovery()
	}
}

// cutClientPort leaves the victim its bus, and the connections that it opens itself.
func cutClientPort(r *round) {
	r.network.setRefusing(r.victim.index, true, r.victim.port)
	r.network.block(func(_ link, port int) bool { return port == r.victim.port })
	r.requireRecovery()
}

// stallClientProxy lets the victim's client port accept connections, but forwards nothing. The
// proxy closes all connections, only the existing ones, or none.
func stallClientProxy(r *round) {
	variant := r.random.IntN(3)
	r.logf("proxy variant %d", variant)
	if variant > 0 {
		r.network.stall(r.victim.port)
	}
	if variant < 2 {
		r.network.block(func(_ link, port int) bool { return port == r.victim.port })
	}
	if variant == 1 {
		r.network.block(nil)
	}
	r.requireRecovery()
}

// cutBusEgress lets the victim answer on the bus, but not call other nodes.
func cutBusEgress(r *round) {
	r.network.block(func(l link, port int) bool {
		return l.from == r.victim.index && port == r.nodes[l.to].busPort
	})
	r.requireRecovery()
}

// stallReplica pauses a replica repeatedly, each time for less than the node timeout. In half of
// the rounds, the primary then crashes, and its successor needs that replica.
func stallReplica(r *round) {
	pause := func() {
		r.replica.signal(syscall.SIGSTOP)
		r.sleep(r.nodeTimeout*3/4 + r.upTo(r.nodeTimeout/8))
		r.replica.signal(syscall.SIGCONT)
	}
	if r.strong() {
		r.require(r.replica.String()+" was not removed for its stalls", func() error {
			pause()
			info, err := r.primary.info("INFO", "cluster_info")
			if strings.Contains(info["cluster_shard_members"], r.replica.id) {
				return errors.New("it is still in the in-sync set")
			}
			return err
		})
	}
	// A second removal starts a probation.
	for range 1 + r.random.IntN(4) {
		r.sleep(r.upTo(r.nodeTimeout / 2))
		pause()
	}
	if r.random.IntN(2) == 0 {
		r.faultTime = time.Now()
		kill(r)
	}
}

func (r *round) promoteReplica() {
	_, err := r.replica.call("CLUSTER", "FAILOVER")
	r.logf("requested a failover to %v: error %v", r.replica, err)
}

// killNodes kills all nodes at the same time.
func (c *cluster) killNodes() {
	for _, n := range c.nodes {
		n.signal(syscall.SIGKILL)
	}
	for _, n := range c.nodes {
		n.kill()
	}
}

func (r *round) isolateVictim(state linkState) {
	r.logf("isolating %v; connections are closed: %v", r.victim, state == cut)
	r.network.set(state, func(from, to int) bool { return r.inMinority(from) != r.inMinority(to) })
}

func (r *round) inMinority(party int) bool {
	return party == r.victim.index || party == r.minorityClients()
}
