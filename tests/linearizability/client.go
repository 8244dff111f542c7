// Clients that send each request at most once, and classify its outcome.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

type outcome string

const (
	acknowledged  outcome = "acknowledged"
	refused       outcome = "refused" // The server guarantees that the request had no effect.
	unsent        outcome = "unsent"
	indeterminate outcome = "indeterminate"
	unexpected    outcome = "unexpected" // Fails the run.
)

var (
	clusterRefusals = []string{
		"MOVED", "CLUSTERDOWN", "NOREPLICAS", "LOADING", "READONLY", "TRYAGAIN", "EXECABORT", "MISCONF",
	}
	groupRefusals = []string{"MASTERDOWN", "NOREPLICAS", "LOADING", "READONLY", "EXECABORT", "MISCONF"}
)

const keyPrefix = "history:"

// After as many failed dials as a pool has connections, go-redis dials only once a second. A large
// pool avoids that delay. Connections are opened on demand.
const poolSize = 1000

// A client runs one request at a time.
type client struct {
	redis.UniversalClient
	name string
	node *node // Nil for a routing client.
	// The number of socket writes that contained a key. This distinguishes a failed handshake from a
	// lost reply, and verifies that go-redis does not resend a request.
	sends atomic.Int32
}

// newRoutingClient returns a cluster or Sentinel client, which connects through the proxy.
func newRoutingClient(c *cluster, party int, timeout time.Duration) *client {
	result := &client{name: "majority"}
	if party == c.minorityClients() {
		result.name = "minority"
	}
	if c.group {
		result.UniversalClient = newSentinelClient(c, result.dialer(partyIP(party)), timeout)
		return result
	}
	var addresses []string
	for _, n := range c.nodes {
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", n.port))
	}
	result.UniversalClient = redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:  addresses,
		Dialer: result.dialer(partyIP(party)),
		// MaxRedirects also limits the retries after network errors.
		MaxRedirects:    -1,
		MaxRetries:      -1,
		DialerRetries:   1,
		ReadTimeout:     timeout,
		DisableIdentity: true,
		// Routing policies need the reply to COMMAND, which is slow in a debug build.
		DisableRoutingPolicies:   true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
	return result
}

// newPinnedClient returns a client that stays on one node, and reaches it during any partition.
func newPinnedClient(n *node, timeout time.Duration) *client {
	result := &client{name: n.String(), node: n}
	options := directOptions(n, timeout)
	options.Dialer = result.dialer(nil)
	if n.cluster.group {
		options.OnConnect = rejectReplica
	}
	result.UniversalClient = redis.NewClient(options)
	return result
}

func directOptions(n *node, timeout time.Duration) *redis.Options {
	return &redis.Options{
		Addr:                     n.directAddress(),
		MaxRetries:               -1,
		DialerRetries:            1,
		ReadTimeout:              timeout,
		PoolSize:                 poolSize,
		DisableIdentity:          true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
}

// execute returns the outcome of a request, with its reply or error message.
func (c *client) execute(target *cluster, tag tag, r request) (outcome, string) {
	c.sends.Store(0)
	ctx, refusals := target.ctx, clusterRefusals
	var results []*redis.Cmd
	var err error
	if len(r.commands) == 1 && !target.group {
		results = append(results, c.Do(ctx, r.commands[0]...))
	} else {
		batch := c.Pipeline()
		if len(r.commands) > 1 {
			batch = c.TxPipeline()
		}
		if target.group {
			refusals = groupRefusals
			batch.Do(ctx, "SELECT", tag.database)
		}
		for _, command := range r.commands {
			results = append(results, batch.Do(ctx, command...))
		}
		_, err = batch.Exec(ctx)
	}
	outcome, text := classify(results, err, refusals)
	if cluster, ok := c.UniversalClient.(*redis.ClusterClient); ok && outcome != acknowledged {
		cluster.ReloadState(ctx)
	}
	switch sends := c.sends.Load(); {
	case sends == 0 && outcome != acknowledged:
		return unsent, text
	case sends != 1:
		return unexpected, fmt.Sprintf("the client sent the request %d times", sends)
	}
	return outcome, text
}

func classify(results []*redis.Cmd, batchErr error, refusals []string) (outcome, string) {
	errs := []error{batchErr}
	var replies []string
	for _, result := range results {
		errs = append(errs, result.Err())
		if result.Val() != nil || result.Err() == redis.Nil {
			replies = append(replies, fmt.Sprint(result.Val()))
		}
	}
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil || err == redis.Nil })
	if len(errs) == 0 {
		return acknowledged, strings.Join(replies, " ")
	}
	for _, err := range errs {
		var reply redis.Error
		if !errors.As(err, &reply) {
			return indeterminate, err.Error()
		}
		if code, _, _ := strings.Cut(reply.Error(), " "); !slices.Contains(refusals, code) {
			return unexpected, err.Error()
		}
	}
	if len(replies) > 0 {
		return unexpected, fmt.Sprint("partial transaction: ", results)
	}
	return refused, errs[0].Error()
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func (c *client) dialer(source net.IP) dialFunc {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source}}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		connection, err := dialer.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return countingConn{connection.(*net.TCPConn), &c.sends}, nil
	}
}

type countingConn struct {
	*net.TCPConn
	sends *atomic.Int32
}

func (c countingConn) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte(keyPrefix)) {
		c.sends.Add(1)
	}
	return c.TCPConn.Write(data)
}
