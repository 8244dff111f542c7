// Parses what a node reports about the cluster.

package main

import (
	"fmt"
	"strings"
)

// A view is the reply to CLUSTER NODES or CLUSTER MEMBERS, by node ID.
type view map[string]nodeEntry

type nodeEntry struct {
	primaryID, slots string
	failing          bool
}

// A topology describes a healed cluster.
type topology struct {
	view      view
	primaries []*node  // By shard.
	slots     []string // By shard.
}

// owner returns the primary that serves a slot, or nil.
func (t topology) owner(slot int) *node {
	for shard, primary := range t.primaries {
		for _, span := range strings.Fields(t.slots[shard]) {
			var first, last int
			count, _ := fmt.Sscanf(span, "%d-%d", &first, &last)
			if count > 0 && first <= slot && slot <= max(first, last) {
				return primary
			}
		}
	}
	return nil
}

func (c *cluster) nodesCommand() command {
	if c.group {
		return command{"CLUSTER", "MEMBERS"}
	}
	return command{"CLUSTER", "NODES"}
}

func (n *node) view() (view, error) {
	text, err := n.call(n.cluster.nodesCommand()...)
	result := view{}
	for line := range strings.Lines(text) {
		if fields := strings.Fields(line); len(fields) >= 8 {
			result[fields[0]] = nodeEntry{
				primaryID: fields[3],
				slots:     strings.Join(fields[8:], " "),
				failing:   strings.Contains(fields[2], "fail"),
			}
		}
	}
	return result, err
}

// info returns the fields of INFO.
func (n *node) info(args ...any) (map[string]string, error) {
	text, err := n.call(args...)
	fields := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		fields[name] = value
	}
	return fields, err
}
