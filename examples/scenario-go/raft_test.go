// Run with `seatrial up --system hashicorp-raft -- go test`. With `--option optimistic-writes=true`, the last test fails.
package scenario

import (
	"testing"
	"time"
)

func TestAFollowerCatchesUpAfterDroppedSnapshots(t *testing.T) {
	c := connect(t)
	leader, followers := c.leader()
	traffic := c.traffic("set")
	snapshots := c.drop(followers[0], "in", "InstallSnapshot")

	down := c.inject("kill", followers[0], object{})
	c.progress(traffic, 700) // The leader keeps 500 entries after a snapshot.
	c.inject("maintenance", leader, object{"operation": "snapshot"})
	c.progress(traffic, 100)
	c.heal(down)
	c.waitForMessages(snapshots, 1)

	c.healAll()
	c.assertValid(traffic)
}

func TestANodeWhoseVotesAreDroppedDoesNotLead(t *testing.T) {
	c := connect(t)
	leader, followers := c.leader()
	muted := c.drop(followers[0], "out", "RequestVote", "RequestPreVote")
	rival := c.drop(followers[1], "out", "RequestVote", "RequestPreVote")

	c.inject("kill", leader, object{})
	c.waitForMessages(muted, 2) // It campaigns twice without a rival.
	c.waitForMessages(rival, 1)
	c.heal(rival)
	if successor, _ := c.leader(); successor != followers[1] {
		t.Fatalf("node %d leads without votes", successor)
	}

	c.healAll()
	traffic := c.traffic("set")
	c.progress(traffic, 50)
	c.assertValid(traffic)
}

func TestTheLeaderFailsWithUncommittedEntries(t *testing.T) {
	c := connect(t)
	leader, _ := c.leader()
	traffic := c.traffic("set")
	c.progress(traffic, 50)

	appends := c.drop(leader, "out", "AppendEntries")
	c.waitForMessages(appends, 2)
	time.Sleep(time.Second) // Clients keep writing to the leader.
	c.inject("kill", leader, object{})
	c.leader()
	c.progress(traffic, 50)

	c.healAll()
	c.assertValid(traffic)
}
