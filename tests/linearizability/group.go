// A replication group: its settings, its Sentinel ports and its clients.

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const groupName = "mymaster"

// The names are not hash tags, so the two keys of a pair are in different slots.
var groupTags = tags{fixed: []tag{{name: "db9", database: 9}}, moving: tag{name: "db0"}}

func (n *node) groupArguments() []string {
	var members []string
	for _, member := range n.cluster.nodes {
		members = append(members, fmt.Sprintf("127.0.0.1:%d@%d", member.port, member.busPort))
	}
	return strings.Fields(fmt.Sprintf(`
		--group-name %s --group-members %s --group-consistency %s --sentinel-port %d
		--cluster-bus-secret 0123456789abcdef0123456789abcdef`,
		groupName, strings.Join(members, ","), n.cluster.mode, n.sentinelPort))
}

// newSentinelClient returns a client that asks the Sentinel ports for the primary, and follows
// their events.
func newSentinelClient(c *cluster, dialer dialFunc, timeout time.Duration) *redis.Client {
	var addresses []string
	for _, n := range c.nodes {
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", n.sentinelPort))
	}
	return redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:      groupName,
		SentinelAddrs:   addresses,
		Dialer:          dialer,
		OnConnect:       rejectReplica,
		MaxRetries:      -1,
		DialerRetries:   1,
		ReadTimeout:     timeout,
		PoolSize:        poolSize,
		DisableIdentity: true,
	})
}

// rejectReplica checks the role of a node once for each connection, because replicas serve stale
// reads. Every later reply on that connection must be linearizable. go-redis also calls this
// function for its connections to Sentinel ports.
func rejectReplica(ctx context.Context, connection *redis.Conn) error {
	reply, err := connection.Do(ctx, "ROLE").Slice()
	if err == nil && reply[0] != "master" && reply[0] != "sentinel" {
		return errors.New("the node is not a primary")
	}
	return err
}

// newSentinelAdmin returns a connection to a Sentinel port that bypasses the proxy.
func newSentinelAdmin(n *node) *redis.SentinelClient {
	options := directOptions(n, 5*time.Second)
	options.Addr = fmt.Sprintf("%v:%d", partyIP(n.index), n.sentinelPort)
	return redis.NewSentinelClient(options)
}

// checkSentinels fails unless every Sentinel port names the primary.
func (c *cluster) checkSentinels(primary *node) error {
	for _, n := range c.nodes {
		address, err := n.sentinel.GetMasterAddrByName(c.ctx, groupName).Result()
		if !slices.Equal(address, []string{"127.0.0.1", fmt.Sprint(primary.port)}) {
			return fmt.Errorf("the Sentinel port of %v names %v instead of %v: error %v",
				n, address, primary, err)
		}
	}
	return nil
}
