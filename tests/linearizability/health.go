// Decides whether the cluster has healed.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const voterCount = 3

func (c *cluster) awaitHealed() (t topology) {
	c.require("the cluster did not heal", func() (err error) {
		if t, err = c.agreedTopology(); err != nil {
			return err
		}
		checkCopies := c.checkReplicaLinks
		if c.usesConsensus() {
			checkCopies = c.checkInSyncSets
		}
		if err := checkCopies(t); err != nil {
			return err
		}
		if c.group {
			return c.checkSentinels(t.primaries[0])
		}
		return checkMigrationsEnded(t)
	})
	return t
}

func (c *cluster) agreedTopology() (t topology, err error) {
	first := c.nodes[0]
	if t.view, err = first.view(); err != nil {
		return t, err
	}
	if len(t.view) != len(c.nodes) {
		return t, fmt.Errorf("%v knows %d nodes", first, len(t.view))
	}
	for shard := range c.shards {
		nodes := c.nodesOf(shard)
		index := slices.IndexFunc(nodes, func(n *node) bool { return t.view[n.id].slots != "" })
		if index < 0 {
			return t, fmt.Errorf("%v knows no primary of shard %d", first, shard)
		}
		primary := nodes[index]
		for _, n := range nodes {
			if entry := t.view[n.id]; entry.failing || n != primary && entry.primaryID != primary.id {
				return t, fmt.Errorf("%v lists %v as %+v", first, n, entry)
			}
		}
		t.primaries = append(t.primaries, primary)
		t.slots = append(t.slots, t.view[primary.id].slots)
	}
	for _, n := range c.nodes[1:] {
		if view, err := n.view(); err != nil || !maps.Equal(view, t.view) {
			return t, cmp.Or(err, fmt.Errorf("the list of nodes differs on %v and %v", first, n))
		}
	}
	return t, nil
}

func (c *cluster) checkInSyncSets(t topology) error {
	var voters string
	consistency := "strong"
	if !c.strong() {
		consistency = "async-group"
	}
	for shard, primary := range t.primaries {
		var term string
		var members []string
		for _, n := range c.nodesOf(shard) {
			members = append(members, n.id)
		}
		for _, n := range c.nodesOf(shard) {
			info, err := n.info("INFO", "cluster_info")
			if err != nil {
				return err
			}
			voters = cmp.Or(voters, info["cluster_voters"])
			term = cmp.Or(term, info["cluster_shard_term"])
			state := "in-sync"
			if n == primary {
				state = "serving"
			}
			for _, field := range []struct{ name, want string }{
				{"cluster_consistency", consistency},
				{"cluster_shard_state", state},
				{"cluster_shard_term", term},
				{"cluster_shard_copies", fmt.Sprint(len(members))},
				{"cluster_shard_members", strings.Join(members, ",")},
				{"cluster_voters", voters},
				{"cluster_state", "ok"},
			} {
				got := info[field.name]
				if got == "" || !slices.Equal(sortedItems(got), sortedItems(field.want)) {
					return fmt.Errorf("%v has %s:%s, expected %q", n, field.name, got, field.want)
				}
			}
		}
	}
	isUnknown := func(id string) bool { return t.view[id] == nodeEntry{} }
	if ids := sortedItems(voters); len(ids) != voterCount || slices.ContainsFunc(ids, isUnknown) {
		return fmt.Errorf("the voters are not %d live nodes: %s", voterCount, voters)
	}
	return nil
}

func (c *cluster) checkReplicaLinks(t topology) error {
	for _, n := range c.nodes {
		if info, err := n.info("INFO", "cluster_info"); info["cluster_state"] != "ok" {
			return cmp.Or(err, fmt.Errorf("%v reports that the cluster is down", n))
		}
		if n == t.primaries[n.shard] {
			continue
		}
		if info, err := n.info("INFO", "replication"); info["master_link_status"] != "up" {
			return cmp.Or(err, fmt.Errorf("%v has no link to its primary", n))
		}
	}
	return nil
}

func sortedItems(list string) []string { return slices.Sorted(strings.SplitSeq(list, ",")) }
