// Command-line options, and the settings that the seed chooses.

package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"
)

type options struct {
	server, mode, persistence, dir      string
	preloadSource                       string
	seed                                uint64
	nodeTimeout, timeLimit, healTimeout time.Duration
	shards, shardNodes, threads         int
	failovers, rate, migrationPercent   int
	faults                              []fault
	expectViolation, keepGoing, verbose bool
	group, keep                         bool
}

func parseOptions() (*options, error) {
	o := &options{}
	flag.StringVar(&o.server, "server", "", "path of the server binary")
	flag.StringVar(&o.mode, "mode", "strong", "strong or async")
	flag.BoolVar(&o.group, "group", false, "test a replication group with Sentinel clients")
	flag.StringVar(&o.preloadSource, "preload", "tests/it/support/preload.c",
		"source of the library that slows disks and skews clocks")
	flag.StringVar(&o.persistence, "persistence", "", "none, everysec or always (default: by seed)")
	flag.StringVar(&o.dir, "dir", "", "parent of the data directory (default: $TMPDIR)")
	flag.Uint64Var(&o.seed, "seed", 0, "seed of the settings and faults (default: random)")
	flag.DurationVar(&o.nodeTimeout, "node-timeout", 500*time.Millisecond, "cluster-node-timeout")
	flag.DurationVar(&o.timeLimit, "time-limit", time.Hour, "time after which no round starts")
	flag.DurationVar(&o.healTimeout, "heal-timeout", time.Minute, "limit for each recovery step")
	flag.IntVar(&o.shards, "shards", 0, "number of shards (default: 2, or 3 in async mode)")
	flag.IntVar(&o.shardNodes, "shard-nodes", 3, "nodes in each shard")
	flag.IntVar(&o.threads, "threads", 0, "threads of each server (default: 1 or 2 by seed)")
	flag.IntVar(&o.failovers, "failovers", 10, "required failovers; 0 runs until the time limit")
	flag.IntVar(&o.rate, "rate", 300, "requests per second of all workers together")
	flag.IntVar(&o.migrationPercent, "migrations", 35, "percentage of rounds that migrate a slot")
	flag.BoolVar(&o.expectViolation, "expect-violation", false, "pass only after a violation")
	flag.BoolVar(&o.keepGoing, "keep-going", false, "continue after a violation; fail at the end")
	flag.BoolVar(&o.keep, "keep", false, "keep the logs of a run that passes")
	flag.BoolVar(&o.verbose, "v", false, "print each event")
	names := flag.String("faults", "", "comma-separated subset of "+faultNames())
	flag.Parse()

	persistences := []string{"none", "everysec", "always"}
	o.seed = cmp.Or(o.seed, 1+rand.Uint64N(1e9))
	o.persistence = cmp.Or(o.persistence, persistences[o.seed%3])
	o.threads = cmp.Or(o.threads, 1+int(o.seed%2))
	if o.group {
		o.shards = cmp.Or(o.shards, 1)
	} else if o.strong() {
		o.shards = cmp.Or(o.shards, 2)
	} else {
		// An election in the default mode needs a majority of the primaries.
		o.shards = cmp.Or(o.shards, 3)
	}
	switch {
	case o.server == "" || flag.NArg() > 0:
		return nil, errors.New("usage: linearizability -server PATH [OPTION ...]; see -help")
	case !o.strong() && o.mode != "async":
		return nil, errors.New("-mode must be strong or async")
	case !slices.Contains(persistences, o.persistence):
		return nil, errors.New("-persistence must be none, everysec or always")
	case o.shardNodes < 2 || o.usesConsensus() && o.shardNodes < 3:
		return nil, errors.New("-shard-nodes must be at least 3, or 2 for a cluster in async mode")
	case o.group && o.shards != 1:
		return nil, errors.New("a group has one shard")
	case o.shards < 1 || o.shards*o.shardNodes > 100:
		return nil, errors.New("the cluster must have at least one shard and at most 100 nodes")
	case o.rate < 1 || o.nodeTimeout < time.Millisecond || o.timeLimit <= 0:
		return nil, errors.New("-rate, -node-timeout and -time-limit must be positive")
	}
	var err error
	if o.faults, err = selectFaults(*names, o); err != nil {
		return nil, err
	}
	o.server, err = filepath.Abs(o.server)
	return o, err
}

func (o *options) strong() bool { return o.mode == "strong" }

func (o *options) usesConsensus() bool { return o.strong() || o.group }

func (o *options) String() string {
	layout := fmt.Sprint("-shards ", o.shards)
	if o.group {
		layout = "-group"
	}
	return fmt.Sprintf(
		"-seed %d -mode %s %s -shard-nodes %d -threads %d -persistence %s -node-timeout %v",
		o.seed, o.mode, layout, o.shardNodes, o.threads, o.persistence, o.nodeTimeout)
}
