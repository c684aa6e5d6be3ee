package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"seatrial"
)

var briefly = seatrial.Within(300 * time.Millisecond)

func start(t *testing.T, nodes int) *seatrial.Cluster {
	t.Helper()
	t.Parallel()
	options := []seatrial.StartOption{seatrial.Nodes(nodes)}
	for _, option := range strings.Fields(os.Getenv("SEATRIAL_OPTIONS")) {
		name, value, _ := strings.Cut(option, "=")
		options = append(options, seatrial.Option(name, value))
	}
	c := seatrial.Start(t, cmp.Or(os.Getenv("SEATRIAL_SYSTEM"), "../raft/raftkv.toml"), options...)
	need(t, c.Traits().HasKeys, "has no keys")
	return c
}

// need skips the test unless the system has what it needs.
func need(t *testing.T, has bool, otherwise string) {
	t.Helper()
	if !has {
		t.Skip("the system " + otherwise)
	}
}

func needSurvival(t *testing.T, c *seatrial.Cluster, fault string) {
	t.Helper()
	need(t, slices.Contains(c.Traits().SurvivesOnAllNodes, fault), "does not list "+fault+" in survives_on_all_nodes")
}

func isLinearizable(c *seatrial.Cluster) bool { return c.Traits().Consistency == "linearizable" }

// leader waits until a node other than these leads the keys.
func leader(c *seatrial.Cluster, excluded ...seatrial.Node) seatrial.Node {
	return c.WaitForLeader(seatrial.Group(c.Traits().KeyGroup), seatrial.Not(excluded...))
}

// settle waits until all nodes agree, if the system shows that.
func settle(c *seatrial.Cluster) {
	if c.Traits().HasStatus {
		c.WaitForConsensus()
	}
}

func key(n int) string { return fmt.Sprint("key", n) }

// write gives the keys from first to last their own numbers as values.
func write(t *testing.T, c *seatrial.Cluster, first, last int) {
	t.Helper()
	for n := first; n <= last; n++ {
		c.Put(key(n), strconv.Itoa(n))
	}
}

// expect checks what write has written. If a read may be stale, the values get time to appear.
func expect(t *testing.T, c *seatrial.Cluster, first, last int) {
	t.Helper()
	deadline := time.Now().Add(seatrial.DefaultTimeout)
	for n := first; n <= last; n++ {
		for value, _ := c.Get(key(n)); value != strconv.Itoa(n); value, _ = c.Get(key(n)) {
			if isLinearizable(c) || time.Now().After(deadline) {
				t.Fatalf("%s = %q, want %d", key(n), value, n)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
}

// expectNoWrite checks that nodes without a majority do not acknowledge a write. They may still append it to a log.
func expectNoWrite(t *testing.T, c *seatrial.Cluster, n int, options ...seatrial.KeyOption) {
	t.Helper()
	err := c.TryPut(context.Background(), key(n), strconv.Itoa(n), options...)
	if !errors.Is(err, seatrial.ErrUnavailable) {
		t.Fatalf("a write without a majority returned %v", err)
	}
}
