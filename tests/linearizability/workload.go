// The clients of one round, and the history that they record.

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// The cost of a check is exponential in the number of indeterminate writes. The workers therefore
// replace an object that has this many.
const indeterminateWritesMax = 3

// An object is a key, or a pair of keys, whose history is checked independently.
type object struct {
	kind kind
	tag  tag
	key  string
}

type operation struct {
	request
	object        object
	client        *client
	called, ended time.Time
	outcome       outcome
	reply         string
}

func (o operation) isAcknowledgedWrite() bool {
	return o.outcome == acknowledged && o.effect == writes
}

type workload struct {
	cluster *cluster
	round   int
	clients []*client
	tasks   sync.WaitGroup
	stopped atomic.Bool
	lastID  atomic.Int32

	mutex               sync.Mutex
	objects             []object
	active              map[tag][]object
	indeterminateWrites map[object]int
	history             []operation
}

// startWorkload starts routing clients, and a writer and a reader on each node of a shard.
func startWorkload(c *cluster, round, shard int, random *rand.Rand) *workload {
	w := &workload{cluster: c, round: round}
	w.active, w.indeterminateWrites = map[tag][]object{}, map[object]int{}
	all := append([]tag{c.tags.moving}, c.tags.fixed...)
	for _, tag := range all {
		for _, kind := range kinds {
			w.active[tag] = append(w.active[tag], w.newObject(kind, tag))
		}
	}
	pinnedWorkers := 2 * c.shardNodes
	routingWorkers := pinnedWorkers + 2
	interval := time.Second * time.Duration(pinnedWorkers+routingWorkers) / time.Duration(c.rate)
	start := func(client *client, tags []tag, writePercent int) {
		own := rand.New(rand.NewPCG(random.Uint64(), 0))
		w.adopt(client)
		w.spawn(func() {
			for c.ok() && !w.stopped.Load() {
				w.step(client, own, choose(own, tags), own.IntN(100) < writePercent)
				c.sleep(time.Duration(own.Float64() * float64(2*interval)))
			}
		})
	}
	// A client with the short timeout finds a new primary early. A client with the long timeout
	// receives the replies that a node has held during a fault.
	short, long := c.nodeTimeout/2, 10*c.nodeTimeout
	for index := range routingWorkers {
		party, timeout := c.majorityClients(), short
		if index < 2 {
			party = c.minorityClients()
		}
		if index%3 == 0 {
			timeout = long
		}
		start(newRoutingClient(c, party, timeout), all, 60)
	}
	local := append(slices.Repeat([]tag{c.tags.fixed[shard]}, 4), c.tags.moving)
	for _, n := range c.nodesOf(shard) {
		start(newPinnedClient(n, long), local, 100)
		start(newPinnedClient(n, short), local, 0)
	}
	return w
}

// adopt makes stop close the client.
func (w *workload) adopt(client *client) *client {
	client.name += fmt.Sprint("/", len(w.clients))
	w.clients = append(w.clients, client)
	return client
}

// spawn runs a task that stop waits for.
func (w *workload) spawn(task func()) {
	w.tasks.Add(1)
	go func() {
		defer w.tasks.Done()
		task()
	}()
}

// stop ends the workers. It also closes their connections on the servers, so that a delayed request
// cannot run after the final reads.
func (w *workload) stop() {
	w.stopped.Store(true)
	for _, client := range w.clients {
		client.Close()
	}
	w.tasks.Wait()
	for _, n := range w.cluster.nodes {
		n.retry("CLIENT", "KILL", "TYPE", "normal")
	}
}

// addObject returns a new object that the workers do not use.
func (w *workload) addObject(kind kind, tag tag) object {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.newObject(kind, tag)
}

// step performs a random request.
func (w *workload) step(client *client, random *rand.Rand, tag tag, write bool) {
	o := w.activeObject(tag, random.IntN(len(kinds)))
	requests := readRequests(o.kind, o.key)
	if write {
		requests = writeRequests(o.kind, o.key, int(w.lastID.Add(1)))
	}
	w.perform(client, o, choose(random, requests))
}

func (w *workload) perform(client *client, o object, r request) {
	w.record(w.cluster.perform(client, o, r))
}

func (w *workload) record(op operation) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.history = append(w.history, op)
	if op.outcome == indeterminate && op.effect != reads {
		w.indeterminateWrites[op.object]++
	}
}

// firstWrite returns the first acknowledged write that matches.
func (w *workload) firstWrite(matches func(operation) bool) (operation, error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for _, op := range w.history {
		if op.isAcknowledgedWrite() && matches(op) {
			return op, nil
		}
	}
	return operation{}, fmt.Errorf("see round-%d.txt for the replies", w.round)
}

// longestGap returns the longest time between two acknowledged writes, after the workload has
// stopped.
func (w *workload) longestGap(tag tag) (gap time.Duration) {
	var last time.Time
	for _, op := range w.history {
		if op.isAcknowledgedWrite() && op.object.tag == tag {
			if !last.IsZero() {
				gap = max(gap, op.ended.Sub(last))
			}
			last = op.ended
		}
	}
	return gap
}

func (w *workload) activeObject(tag tag, index int) object {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	o := &w.active[tag][index]
	if w.indeterminateWrites[*o] >= indeterminateWritesMax {
		*o = w.newObject(o.kind, tag)
	}
	return *o
}

func (w *workload) newObject(kind kind, tag tag) object {
	key := fmt.Sprintf("%s%s:%d:%s:%d", keyPrefix, tag.name, w.round, kind, len(w.objects))
	w.objects = append(w.objects, object{kind, tag, key})
	return object{kind, tag, key}
}

func (c *cluster) perform(client *client, o object, r request) operation {
	op := operation{request: r, object: o, client: client, called: time.Now()}
	op.outcome, op.reply = client.execute(c, o.tag, r)
	op.ended = time.Now()
	if op.outcome == unexpected {
		c.fail(fmt.Errorf("unexpected result of %v on %s: %s", r.commands, client.name, op.reply))
	}
	return op
}
