// Forms the cluster and replaces nodes, as an operator would.

package main

import (
	"fmt"
	"os"
	"strings"
)

const slotCount = 16384

func (c *cluster) firstSlot(shard int) int { return slotCount * shard / c.shards }

func (c *cluster) form() {
	for _, n := range c.nodes {
		n.start()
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
	for _, n := range c.nodes {
		if n == wiped {
			continue
		}
		c.require("the wiped node was not forgotten", func() error {
			_, err := n.call("CLUSTER", "FORGET", wiped.id)
			if err != nil && strings.Contains(err.Error(), "Unknown node") {
				return nil
			}
			return err
		})
	}
	if !c.ok() {
		return
	}
	if err := os.RemoveAll(wiped.dir()); err != nil {
		c.fail(err)
	}
	wiped.start()
	c.nodes[(wiped.index+1)%len(c.nodes)].meet(wiped)
	c.replicate(wiped)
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
