// Run with `go test`. With SEATRIAL_OPTIONS=optimistic-writes=true in the environment, the last test fails.
package scenario

import (
	"os"
	"strings"
	"testing"
	"time"

	"seatrial"
)

var load = seatrial.Load{Workloads: []string{"set"}, Rate: 200}

func start(t *testing.T) *seatrial.Cluster {
	t.Helper()
	t.Parallel()
	options := []seatrial.StartOption{seatrial.Timeout(time.Minute)}
	for _, option := range strings.Fields(os.Getenv("SEATRIAL_OPTIONS")) {
		name, value, _ := strings.Cut(option, "=")
		options = append(options, seatrial.Option(name, value))
	}
	return seatrial.Start(t, "hashicorp-raft", options...)
}

// drop drops the messages of some types that a node sends or receives.
func drop(c *seatrial.Cluster, node seatrial.Node, direction seatrial.Direction, types ...string) *seatrial.Fault {
	return c.Filter(seatrial.Filter{Rule: seatrial.Drop, Direction: direction, Types: types}, node)
}

func TestWritesSurviveTheReturnOfAnIsolatedLeader(t *testing.T) {
	c := start(t)
	old := c.WaitForLeader()
	split := c.Partition(old)
	c.Put("x", "1", seatrial.Via(c.WaitForLeader(seatrial.Not(old))))
	split.Heal()
	if value, _ := c.Get("x", seatrial.Via(old)); value != "1" {
		t.Errorf("x = %q", value)
	}
}

func TestAFollowerCatchesUpAfterDroppedSnapshots(t *testing.T) {
	c := start(t)
	leader := c.WaitForLeader()
	follower := c.Others(leader)[0]
	traffic := c.Traffic(load)
	snapshots := drop(c, follower, seatrial.Incoming, "InstallSnapshot")

	c.Kill(follower)
	traffic.Progress(700) // The leader keeps 500 entries after a snapshot.
	c.Inject("maintenance", seatrial.Settings{"operation": "snapshot"}, leader)
	traffic.Progress(100)
	c.Restart(follower)
	snapshots.WaitForMessages(1)
}

func TestANodeWhoseVotesAreDroppedDoesNotLead(t *testing.T) {
	c := start(t)
	leader := c.WaitForLeader()
	followers := c.Others(leader)
	muted := drop(c, followers[0], seatrial.Outgoing, "RequestVote", "RequestPreVote")
	rival := drop(c, followers[1], seatrial.Outgoing, "RequestVote", "RequestPreVote")

	c.Kill(leader)
	muted.WaitForMessages(2) // It campaigns twice without a rival.
	rival.WaitForMessages(1)
	rival.Heal()
	if successor := c.WaitForLeader(); successor != followers[1] {
		t.Fatalf("node %d leads without votes", successor)
	}
}

func TestTheLeaderFailsWithUncommittedEntries(t *testing.T) {
	c := start(t)
	leader := c.WaitForLeader()
	traffic := c.Traffic(load)
	traffic.Progress(50)

	appends := drop(c, leader, seatrial.Outgoing, "AppendEntries")
	appends.WaitForMessages(2)
	time.Sleep(time.Second) // Clients keep writing to the leader.
	c.Kill(leader)
	c.WaitForLeader()
	traffic.Progress(50)
}
