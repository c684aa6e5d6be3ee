package seatrial_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"seatrial"
)

var t *testing.T // the argument of a test function

func ExampleStart() {
	c := seatrial.Start(t, "store.toml", seatrial.Nodes(5), seatrial.Option("snapshot_every", "50"))
	old := c.WaitForLeader()
	c.Put("x", "1")
	c.Kill(old)
	c.WaitForLeader(seatrial.Not(old))
	// The end of the test restarts the node, and checks that x is still 1.
}

func ExampleCluster_TryPut() {
	c := seatrial.Start(t, "store.toml")
	leader := c.WaitForLeader()
	c.Partition(leader)
	err := c.TryPut(context.Background(), "x", "1", seatrial.Via(leader), seatrial.Within(time.Second))
	if !errors.Is(err, seatrial.ErrUnavailable) {
		t.Errorf("a write without a majority returned %v", err)
	}
}

func ExampleCluster_Filter() {
	c := seatrial.Start(t, "store.toml")
	leader := c.WaitForLeader()
	traffic := c.Traffic(seatrial.Load{Workloads: []string{"set"}})
	appends := c.Filter(seatrial.Filter{Rule: seatrial.Drop, Direction: seatrial.Outgoing, Types: []string{"/append"}}, leader)
	appends.WaitForMessages(2)
	c.Kill(leader)
	traffic.Progress(50)
}

func ExampleCluster_Unchecked() {
	c := seatrial.Start(t, "store.toml")
	c.Unchecked("counter-*")
	c.Put("counter-1", "0")
	response, err := http.Post(c.URL(c.WaitForLeader())+"/increment/counter-1", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
}
