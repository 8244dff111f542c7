// Forms the cluster and replaces nodes, as an operator would.

package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

const slotCount = 16384

func (c *cluster) firstSlot(shard int) int { return slotCount * shard / c.shards }

func (c *cluster) form() {
	for _, n := range c.nodes {
		n.start()
	}
	if c.group {
		c.awaitHealed()
		c.tags = groupTags
		return
	}
	for shard := range c.shards {
		first, last := c.firstSlot(shard), c.firstSlot(shard+1)-1
		c.nodesOf(shard)[0].retry("CLUSTER", "ADDSLOTSRANGE", first, last)
	}
	for _, n := range c.nodes[1:] {
		c.nodes[0].meet(n)
	}
	for shard := range c.shards {
		for _, n := range c.nodesOf(shard)[1:] {
			c.replicate(n)
		}
	}
	c.awaitHealed()
	c.tags = c.chooseTags()
}

// replace deletes the files of a node that is down, and adds it to its shard with a new ID.
func (c *cluster) replace(wiped *node) {
	if c.group {
		// A member returns by itself, before an operator removes its old ID.
		oldID := wiped.id
		wiped.startEmpty()
		c.forget(oldID, c.nodes)
		return
	}
	c.forget(wiped.id, without(c.nodes, wiped))
	wiped.startEmpty()
	c.nodes[(wiped.index+1)%len(c.nodes)].meet(wiped)
	c.replicate(wiped)
}

func (c *cluster) forget(id string, nodes []*node) {
	for _, n := range nodes {
		c.require("the wiped node was not forgotten", func() error {
			_, err := n.call("CLUSTER", "FORGET", id)
			if err != nil && strings.Contains(err.Error(), "Unknown node") {
				return nil
			}
			return err
		})
	}
}

func (n *node) startEmpty() {
	if !n.cluster.ok() {
		return
	}
	if err := os.RemoveAll(n.dir()); err != nil {
		n.cluster.fail(err)
	}
	n.start()
}

func without(nodes []*node, omitted *node) []*node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n == omitted })
}

func (n *node) meet(other *node) {
	n.retry("CLUSTER", "MEET", "127.0.0.1", other.port, other.busPort)
}

// replicate makes a node a replica of the current primary of its shard.
func (c *cluster) replicate(replica *node) {
	c.require(replica.String()+" did not become a replica", func() error {
		view, err := replica.view()
		if err != nil {
			return err
		}
		for _, n := range c.nodesOf(replica.shard) {
			if view[n.id].slots != "" {
				_, err := replica.call("CLUSTER", "REPLICATE", n.id)
				return err
			}
		}
		return fmt.Errorf("the node knows no primary of shard %d", replica.shard)
	})
}
