// Final reads, and the check that the keys of earlier rounds keep their final values.

package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

const archiveSampleSize = 8

type archive struct {
	values []finalValue
	latest int // The index of the first value of the latest round.
}

type finalValue struct {
	object object
	reply  string
}

// add reads each object of a workload that has stopped, and appends the reads to its history.
func (a *archive) add(w *workload) {
	reader := newFinalReader(w.cluster)
	defer reader.Close()
	a.latest = len(a.values)
	for _, o := range w.objects {
		if op := w.cluster.read(reader, o); op.outcome == acknowledged {
			w.record(op)
			a.values = append(a.values, finalValue{o, op.reply})
		}
	}
}

// verifySample verifies the values of the latest round, and some older values.
func (a *archive) verifySample(c *cluster, random *rand.Rand) {
	var sample []finalValue
	for range min(a.latest, archiveSampleSize) {
		sample = append(sample, choose(random, a.values[:a.latest]))
	}
	c.verify(append(sample, a.values[a.latest:]...))
}

func (a *archive) verifyAll(c *cluster) { c.verify(a.values) }

func (c *cluster) verify(values []finalValue) {
	reader := newFinalReader(c)
	defer reader.Close()
	for _, value := range values {
		if op := c.read(reader, value.object); c.ok() && op.reply != value.reply {
			c.violation(fmt.Sprintf("%s changed from %s to %s after its round",
				value.object.key, value.reply, op.reply))
		}
	}
}

func newFinalReader(c *cluster) *client {
	reader := newRoutingClient(c, c.majorityClients(), 5*time.Second)
	reader.name = "final"
	return reader
}

func (c *cluster) read(reader *client, o object) (op operation) {
	c.require("could not read "+o.key, func() error {
		if op = c.perform(reader, o, readRequests(o.kind, o.key)[0]); op.outcome != acknowledged {
			return errors.New(op.reply)
		}
		return nil
	})
	return op
}
