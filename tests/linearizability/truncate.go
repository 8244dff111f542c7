// Faults that remove the end of the AOF of crashed nodes.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// truncate restarts the victim with a shorter AOF, before, during or after the election.
func truncate(r *round) {
	r.victim.kill()
	r.damage([]*node{r.victim})
	if r.random.IntN(2) == 0 {
		r.requireRecovery()
	} else {
		r.sleep(r.upTo(r.nodeTimeout))
	}
}

// killAllAndTruncate leaves as little as one intact copy of a shard. That copy starts last, so the
// damaged nodes have time to elect one of themselves.
func killAllAndTruncate(r *round) {
	r.killNodes()
	intact := choose(r.random, r.nodesOf(r.primary.shard))
	damaged := without(r.nodesOf(r.primary.shard), intact)
	if r.random.IntN(3) == 0 {
		damaged = []*node{choose(r.random, damaged)}
	}
	r.damage(damaged)
	others := without(r.nodes, intact)
	for _, index := range r.random.Perm(len(others)) {
		others[index].start()
	}
	r.sleep(r.upTo(4 * r.nodeTimeout))
}

func (r *round) damage(nodes []*node) {
	for _, n := range nodes {
		if err := r.truncateAOF(n); err != nil {
			r.fail(fmt.Errorf("could not truncate the AOF of %v: %w", n, err))
		}
	}
	// Without its record of the synced offset, a node detects the loss only by asking another node.
	// Two such nodes would confirm each other, which is outside the guarantee.
	if len(nodes) == 1 && r.random.IntN(2) == 0 {
		r.logf("%v: removing nodes.conf.synced", nodes[0])
		err := os.Remove(filepath.Join(nodes[0].dir(), "nodes.conf.synced"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.fail(err)
		}
	}
}

// truncateAOF cuts the last file of the manifest at any byte. It removes between a part of one
// command and the whole content.
func (r *round) truncateAOF(n *node) error {
	dir := filepath.Join(n.dir(), "appendonlydir")
	manifest, err := os.ReadFile(filepath.Join(dir, "appendonly.aof.manifest"))
	if err != nil {
		return err
	}
	var path string
	for line := range strings.Lines(string(manifest)) {
		if fields := strings.Fields(line); len(fields) > 1 && strings.HasSuffix(fields[1], ".incr.aof") {
			path = filepath.Join(dir, fields[1])
		}
	}
	file, err := os.Stat(path)
	if err != nil {
		return err
	}
	size := max(0, file.Size()-1-r.random.Int64N(256<<r.random.IntN(8)))
	r.logf("%v: truncating %s from %d to %d bytes", n, file.Name(), file.Size(), size)
	return os.Truncate(path, size)
}
