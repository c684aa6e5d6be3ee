// These tests leave entries in the log of a leader alone. The keys from 100 on are such entries.

package raft

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"seatrial"
)

// strand leaves keys in the log of the leader alone, and returns that node. Afterwards all nodes are down.
func strand(t *testing.T, c *seatrial.Cluster, running []seatrial.Node, first, last int) seatrial.Node {
	t.Helper()
	node := leader(c)
	c.Kill(slices.DeleteFunc(running, func(other seatrial.Node) bool { return other == node })...)
	outcomes := make(chan error, last-first+1)
	for n := first; n <= last; n++ { // They are sent at once, because the leader may soon step down.
		go func(n int) {
			outcomes <- c.TryPut(context.Background(), key(n), strconv.Itoa(n), seatrial.Via(node), seatrial.Once(), briefly)
		}(n)
	}
	for n := first; n <= last; n++ {
		if <-outcomes == nil {
			t.Fatal("a write was acknowledged although only the leader was running")
		}
	}
	c.Kill(node)
	return node
}

// outdateALongLog commits key 1 without a former leader, whose log is longer. It returns that node, which is down.
func outdateALongLog(t *testing.T, c *seatrial.Cluster) seatrial.Node {
	t.Helper()
	needSurvival(t, c, "kill")
	write(t, c, 0, 0)
	settle(c)
	old := strand(t, c, c.Nodes(), 100, 104)
	c.Restart(c.Others(old)...)
	write(t, c, 1, 1)
	return old
}

// writeBeforeHeal sends a write to a leader that a fault has cut off, heals the fault once the leader has the entry,
// and reports whether the write was acknowledged.
func writeBeforeHeal(t *testing.T, c *seatrial.Cluster, node seatrial.Node, n int, fault *seatrial.Fault) bool {
	t.Helper()
	before, outcome := c.Statuses()[node], make(chan error, 1)
	go func() {
		limit := seatrial.Within(3 * time.Second)
		outcome <- c.TryPut(context.Background(), key(n), strconv.Itoa(n), seatrial.Via(node), seatrial.Once(), limit)
	}()
	err := c.TryWaitUntil(context.Background(), "the leader has the entry", func(s map[seatrial.Node]seatrial.Status) bool {
		return s[node].LastIndex > before.LastIndex || !s[node].Leads()
	}, seatrial.Within(500*time.Millisecond))
	if err != nil && !errors.Is(err, seatrial.ErrTimeout) { // Not every system reports its last index.
		t.Fatal(err)
	}
	fault.Heal()
	return <-outcome == nil
}

func TestUncommittedEntriesAreNotAcknowledged(t *testing.T) {
	c := start(t, 3)
	need(t, c.Traits().HasStatus, "has no status")
	write(t, c, 0, 0)
	for round := 1; round <= 3; round++ { // A wrong acknowledgement must come before the store's own timeout.
		settle(c)
		old := leader(c)
		split := c.Partition(old)
		leader(c, old)
		write(t, c, round, round)

		// The old leader may still append a write, at an index that its successor has used for another entry. The
		// write may fail, or reach the new leader. If it is acknowledged, it must be there.
		if writeBeforeHeal(t, c, old, 100+round, split) {
			expect(t, c, 100+round, 100+round)
		}
	}
	expect(t, c, 0, 3)
}

func TestALateResponseDoesNotCommitANewerEntry(t *testing.T) {
	c := start(t, 3)
	need(t, c.Traits().HasStatus, "has no status")
	write(t, c, 0, 0)
	settle(c)
	node := leader(c)
	followers := c.Others(node)
	c.Kill(followers[0])
	responses := c.Cut(followers[1], node)
	time.Sleep(200 * time.Millisecond) // The follower responds to some heartbeats.
	c.Pause(followers[1])
	if writeBeforeHeal(t, c, node, 100, responses) {
		t.Fatal("a write was acknowledged although no follower has received it")
	}
}

func TestALongerButOlderLogWinsNoElection(t *testing.T) {
	c := start(t, 3)
	old := outdateALongLog(t, c)
	c.Kill(leader(c))
	c.Restart(old)
	expect(t, c, 0, 1)
}

func TestAReturningLeaderLosesItsUncommittedEntries(t *testing.T) {
	c := start(t, 3)
	old := outdateALongLog(t, c)

	// After another election, the first entries that the old leader gets come after some of its own.
	c.Restart(leader(c))
	write(t, c, 2, 2)
	c.Restart(old)
	settle(c)
	expect(t, c, 0, 2) // The final check also compares the replicas' digests.
}

// This is figure 8 of the Raft paper.
func TestAnEntryOfAnEarlierTermIsNotCommittedByCounting(t *testing.T) {
	c := start(t, 3)
	needSurvival(t, c, "kill")
	write(t, c, 0, 0)
	settle(c)
	first := strand(t, c, c.Nodes(), 100, 100)
	c.Restart(c.Others(first)...)
	second := strand(t, c, c.Others(first), 101, 101)
	c.Restart(c.Others(second)...)
	_, wasVisible := c.Get(key(100))
	c.Kill(first)
	c.Restart(second)
	if wasVisible {
		expect(t, c, 100, 100)
	}
}
