// Tests for any key-value store on Raft. They use examples/raft, unless SEATRIAL_SYSTEM names another system:
//
//	go test
//	SEATRIAL_SYSTEM=etcd go test
//	SEATRIAL_OPTIONS=mistake=ack-by-index go test
package raft

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"seatrial"
)

func TestDataSurvivesTheFailureOfTheLeader(t *testing.T) {
	c := start(t, 3)
	write(t, c, 1, 5)
	old := leader(c)
	c.Kill(old)
	leader(c, old)
	expect(t, c, 1, 5)
}

func TestFiveNodesNeedThree(t *testing.T) {
	c := start(t, 5)
	followers := c.Others(leader(c))
	c.Kill(followers[0], followers[1])
	write(t, c, 1, 2)

	c.Kill(followers[2])
	expectNoWrite(t, c, 100, seatrial.Within(time.Second))

	c.Restart(followers[0])
	write(t, c, 3, 4)
	expect(t, c, 1, 4)
}

func TestANodeCatchesUpWhenItRejoins(t *testing.T) {
	c := start(t, 3)
	follower := c.Others(leader(c))[0]
	write(t, c, 1, 3)
	c.Kill(follower)
	write(t, c, 4, 10)
	c.Restart(follower)
	settle(c)

	// Now a majority needs the node that was away.
	c.Kill(c.Others(follower)[0])
	write(t, c, 11, 11)
	expect(t, c, 1, 11)
}

func TestWritesContinueAfterAFailover(t *testing.T) {
	c := start(t, 3)
	traffic := c.Traffic(seatrial.Load{Workloads: []string{"set"}})
	traffic.Progress(10)
	old := leader(c)
	c.Kill(old)
	leader(c, old)
	traffic.Progress(20)
	write(t, c, 1, 3)
	c.Restart(old)
	expect(t, c, 1, 3)
}

func TestDataSurvivesARestartOfAllNodes(t *testing.T) {
	c := start(t, 3)
	needSurvival(t, c, "kill")
	write(t, c, 1, 5)
	c.Kill(c.Nodes()...)
	c.Restart(c.Nodes()...)
	expect(t, c, 1, 5)
}

func TestDataSurvivesAPowerFailureOfAllNodes(t *testing.T) {
	c := start(t, 3)
	needSurvival(t, c, "power-failure")
	need(t, c.Traits().LosesPower, "makes writes that are not tracked")
	write(t, c, 1, 5)
	c.PowerFailure(c.Nodes()...)
	c.Restart(c.Nodes()...)
	expect(t, c, 1, 5)
}

func TestADeposedLeaderServesNoStaleRead(t *testing.T) {
	c := start(t, 3)
	need(t, isLinearizable(c), "promises only "+c.Traits().Consistency+" reads")
	c.Put("x", "0")
	for round := 1; round <= 4; round++ { // A lease that is too long still ends soon after the election.
		settle(c)
		old := leader(c)
		split := c.Partition(old)
		c.Put("x", strconv.Itoa(round), seatrial.Via(leader(c, old)))
		value, _, err := c.TryGet(context.Background(), "x", seatrial.Via(old), seatrial.Once(), briefly)
		if !errors.Is(err, seatrial.ErrUnavailable) && value != strconv.Itoa(round) {
			t.Fatalf("the deposed leader returned %q, %v after a write of %d", value, err, round)
		}
		split.Heal()
	}
}

func TestHalfOfTheNodesAreNoMajority(t *testing.T) {
	c := start(t, 4)
	write(t, c, 1, 1)
	split := c.Partition(1, 2)
	expectNoWrite(t, c, 100, seatrial.Via(1), seatrial.Within(1500*time.Millisecond))
	expectNoWrite(t, c, 101, seatrial.Via(3), seatrial.Within(1500*time.Millisecond))
	split.Heal()
	write(t, c, 2, 2)
	expect(t, c, 1, 2)
}

func TestANewMemberReplacesAFollower(t *testing.T) {
	c := start(t, 3)
	need(t, c.Traits().ChangesMembers, "cannot add and remove members")
	write(t, c, 1, 3)
	follower := c.Others(leader(c))[0]
	added := c.AddMember()
	c.RemoveMember(follower)
	settle(c)

	// Now a majority needs the new member.
	c.Kill(c.Others(added)[0])
	write(t, c, 4, 4)
	expect(t, c, 1, 4)
}

func TestTheLeaderHandsOverOnRequest(t *testing.T) {
	c := start(t, 3)
	need(t, c.Traits().TransfersLeadership, "cannot transfer its leadership")
	write(t, c, 1, 3)
	c.TransferLeadership(c.Others(c.WaitForLeader())[0])
	write(t, c, 4, 4)
	expect(t, c, 1, 4)
}
