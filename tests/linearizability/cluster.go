// The cluster under test, and the failure state of the run.

package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const pollInterval = 40 * time.Millisecond

type cluster struct {
	*options
	dir     string
	preload string // The path of the compiled library, if a fault needs it.
	nodes   []*node
	network *network
	tags    tags
	logf    func(format string, args ...any)

	// The first call of fail cancels ctx. Every wait and command then returns immediately, so a
	// sequence of steps needs to check ok only before it uses a result.
	ctx            context.Context
	fail           context.CancelCauseFunc
	firstViolation error
}

func newCluster(ctx context.Context, opts *options, dir string) (*cluster, error) {
	c := &cluster{options: opts, dir: dir}
	c.ctx, c.fail = context.WithCancelCause(ctx)
	var events io.Writer
	events, err := os.Create(filepath.Join(dir, "events.log"))
	if err != nil {
		return nil, err
	}
	if opts.verbose {
		events = io.MultiWriter(events, os.Stdout)
	}
	c.logf = log.New(events, "", log.Lmicroseconds).Printf

	if err := c.compilePreload(); err != nil {
		return nil, err
	}

	count := opts.shards * opts.shardNodes
	c.network = newNetwork(count+2, c.fail)
	for index := range count {
		n := &node{cluster: c, index: index, shard: index / opts.shardNodes}
		ports := []*int{&n.port, &n.busPort}
		if opts.group {
			ports = append(ports, &n.sentinelPort)
		}
		for _, port := range ports {
			if *port, err = c.network.listen(index); err != nil {
				return nil, err
			}
		}
		n.admin = redis.NewClient(directOptions(n, 5*time.Second))
		if opts.group {
			n.sentinel = newSentinelAdmin(n)
		}
		c.nodes = append(c.nodes, n)
	}
	return c, nil
}

// The two parties of routing clients, which a partition puts on different sides.
func (c *cluster) majorityClients() int { return len(c.nodes) }
func (c *cluster) minorityClients() int { return len(c.nodes) + 1 }

func (c *cluster) nodesOf(shard int) []*node {
	return c.nodes[shard*c.shardNodes : (shard+1)*c.shardNodes]
}

func (c *cluster) ok() bool { return c.ctx.Err() == nil }

func (c *cluster) sleep(duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-c.ctx.Done():
	}
}

// poll repeats an attempt until it succeeds or the limit has passed, and returns its last error.
func (c *cluster) poll(limit time.Duration, attempt func() error) error {
	// The interval grows, so that polling does not prolong an overload.
	for started := time.Now(); c.ok(); c.sleep(max(pollInterval, time.Since(started)/20)) {
		if err := attempt(); err == nil || time.Since(started) > limit {
			return err
		}
	}
	return c.ctx.Err()
}

// require fails the run unless an attempt succeeds within the heal timeout.
func (c *cluster) require(failure string, attempt func() error) {
	if err := c.poll(c.healTimeout, attempt); err != nil {
		c.fail(fmt.Errorf("%s within %v: %w", failure, c.healTimeout, err))
	}
}

// save writes a file into the directory that is kept after a failure.
func (c *cluster) save(name, text string) {
	if err := os.WriteFile(filepath.Join(c.dir, name), []byte(text), 0o644); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

// close ends the servers. After a failure, it first saves their states.
func (c *cluster) close() {
	if !c.ok() {
		for _, n := range c.nodes {
			var text strings.Builder
			admin := n.admin.WithTimeout(300 * time.Millisecond)
			for _, args := range [][]any{{"INFO", "cluster_info"}, c.nodesCommand(),
				{"CLUSTER", "GETSLOTMIGRATIONS"}, {"INFO", "replication"}} {
				fmt.Fprintln(&text, admin.Do(context.Background(), args...))
			}
			c.save(n.String()+".state", text.String())
		}
	}
	for _, n := range c.nodes {
		n.kill()
	}
}
