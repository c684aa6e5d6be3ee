// Tests for any key-value store on Raft. They use examples/raft, unless SEATRIAL_SYSTEM names another system:
//
//	go test
//	SEATRIAL_SYSTEM=etcd go test
//	SEATRIAL_OPTIONS=mistake=ack-by-index go test
package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"seatrial"
)

func start(t *testing.T, nodes int) *seatrial.Cluster {
	t.Helper()
	t.Parallel()
	options := []seatrial.StartOption{seatrial.Nodes(nodes)}
	for _, option := range strings.Fields(os.Getenv("SEATRIAL_OPTIONS")) {
		name, value, _ := strings.Cut(option, "=")
		options = append(options, seatrial.Option(name, value))
	}
	return seatrial.Start(t, cmp.Or(os.Getenv("SEATRIAL_SYSTEM"), "../raft/raftkv.toml"), options...)
}

// write gives the keys from first to last their own numbers as values.
func write(t *testing.T, c *seatrial.Cluster, first, last int) {
	t.Helper()
	for n := first; n <= last; n++ {
		c.Put(fmt.Sprint("key", n), strconv.Itoa(n))
	}
}

func expect(t *testing.T, c *seatrial.Cluster, first, last int) {
	t.Helper()
	for n := first; n <= last; n++ {
		if value, _ := c.Get(fmt.Sprint("key", n)); value != strconv.Itoa(n) {
			t.Errorf("key%d = %q, want %d", n, value, n)
		}
	}
}

func TestDataSurvivesTheFailureOfTheLeader(t *testing.T) {
	c := start(t, 3)
	write(t, c, 1, 5)
	old := c.WaitForLeader()
	c.Kill(old)
	c.WaitForLeader(seatrial.Not(old))
	expect(t, c, 1, 5)
}

func TestFiveNodesNeedThree(t *testing.T) {
	c := start(t, 5)
	followers := c.Others(c.WaitForLeader())
	c.Kill(followers[0], followers[1])
	write(t, c, 1, 2)

	c.Kill(followers[2])
	err := c.TryPut(context.Background(), "without-quorum", "1", seatrial.Within(time.Second))
	if !errors.Is(err, seatrial.ErrUnavailable) {
		t.Fatalf("a write to two of five nodes returned %v", err)
	}

	c.Restart(followers[0])
	write(t, c, 3, 4)
	expect(t, c, 1, 4)
}

func TestUncommittedEntriesAreNotAcknowledged(t *testing.T) {
	c := start(t, 3)
	write(t, c, 0, 0)
	for round := 1; round <= 3; round++ { // A wrong acknowledgement must come before the store's own timeout.
		c.WaitForConsensus()
		old := c.WaitForLeader()
		split := c.Partition(old)
		c.WaitForLeader(seatrial.Not(old))
		write(t, c, round, round)

		// The old leader may still append a write, at an index that its successor has used for another entry.
		key, before, outcome := fmt.Sprint("late", round), c.Statuses()[old], make(chan error, 1)
		go func() {
			outcome <- c.TryPut(context.Background(), key, "7", seatrial.Via(old), seatrial.Once(), seatrial.Within(3*time.Second))
		}()
		err := c.TryWaitUntil(context.Background(), "the old leader has the entry", func(s map[seatrial.Node]seatrial.Status) bool {
			return s[old].LastIndex > before.LastIndex || !s[old].Leads()
		}, seatrial.Within(500*time.Millisecond))
		if err != nil && !errors.Is(err, seatrial.ErrTimeout) { // Not every system reports its last index.
			t.Fatal(err)
		}
		split.Heal()

		// The write may fail, or reach the new leader. If it is acknowledged, it must be there.
		if err := <-outcome; err == nil {
			if _, ok := c.Get(key); !ok {
				t.Fatal("the old leader acknowledged a write that was never committed")
			}
		}
	}
	expect(t, c, 0, 3)
}

func TestANodeCatchesUpWhenItRejoins(t *testing.T) {
	c := start(t, 3)
	follower := c.Others(c.WaitForLeader())[0]
	write(t, c, 1, 3)
	c.Kill(follower)
	write(t, c, 4, 10)
	c.Restart(follower)
	c.WaitForConsensus()

	// Now a majority needs the node that was away.
	c.Kill(c.Others(follower)[0])
	write(t, c, 11, 11)
	expect(t, c, 1, 11)
}

func TestWritesContinueAfterAFailover(t *testing.T) {
	c := start(t, 3)
	traffic := c.Traffic(seatrial.Load{Workloads: []string{"set"}})
	traffic.Progress(10)
	old := c.WaitForLeader()
	c.Kill(old)
	c.WaitForLeader(seatrial.Not(old))
	traffic.Progress(20)
	write(t, c, 1, 3)
	c.Restart(old)
	expect(t, c, 1, 3)
}
