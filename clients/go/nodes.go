package seatrial

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"
)

// A Node is the number of a node. The first node is 1.
type Node int

const pollInterval = 50 * time.Millisecond

// Nodes returns the members of the cluster, whether they run or not.
func (c *Cluster) Nodes() []Node { return c.Others() }

// Others returns all members except these.
func (c *Cluster) Others(except ...Node) []Node {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	var nodes []Node
	for node := range c.places {
		if !slices.Contains(except, node) && !slices.Contains(c.removed, node) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

func (c *Cluster) placeOf(node Node) place {
	c.hasOwnClient.Store(true)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.places[node]
}

// Address returns the "host:port" at which your own client reaches one of the ports in the system's file.
func (c *Cluster) Address(node Node, port string) string {
	c.t.Helper()
	ports := c.placeOf(node).Ports
	address, ok := ports[port]
	if !ok {
		c.must(fmt.Errorf("node %d has no port %q; its ports are %v", node, port, ports))
	}
	return address
}

// URL returns the base URL of a node's HTTP endpoint.
func (c *Cluster) URL(node Node) string {
	c.t.Helper()
	url := c.placeOf(node).HTTP
	if url == "" {
		c.must(fmt.Errorf("node %d has no HTTP endpoint; use Address", node))
	}
	return url
}

// Log returns the standard output and then the standard error of a node, across its restarts.
func (c *Cluster) Log(node Node) string {
	c.t.Helper()
	var result struct{ Log string }
	c.request(http.MethodGet, fmt.Sprintf("/nodes/%d/log", node), nil, &result)
	return result.Log
}

func (c *Cluster) change(action string, nodes []Node) {
	c.t.Helper()
	c.request(http.MethodPost, "/nodes/"+action, object{"nodes": append([]Node{}, nodes...)}, nil)
}

// Kill sends SIGKILL to these nodes at the same time. They stay down until [Cluster.Restart] or the end of the test.
func (c *Cluster) Kill(nodes ...Node) { c.t.Helper(); c.change("kill", nodes) }

// PowerFailure is like [Cluster.Kill], but the nodes also lose every write that they have not synced, however old.
// It fails the test, with the reason, if the nodes' writes are not tracked (see [Traits]).
func (c *Cluster) PowerFailure(nodes ...Node) { c.t.Helper(); c.change("power-failure", nodes) }

// Terminate stops these nodes with SIGTERM.
func (c *Cluster) Terminate(nodes ...Node) { c.t.Helper(); c.change("terminate", nodes) }

// Restart starts these nodes and waits until they are ready. A node that is still up is terminated first.
func (c *Cluster) Restart(nodes ...Node) { c.t.Helper(); c.change("restart", nodes) }

// Pause freezes these nodes with SIGSTOP.
func (c *Cluster) Pause(nodes ...Node) { c.t.Helper(); c.change("pause", nodes) }

// Resume continues paused nodes.
func (c *Cluster) Resume(nodes ...Node) { c.t.Helper(); c.change("resume", nodes) }

// Wipe deletes the data of nodes that are down.
func (c *Cluster) Wipe(nodes ...Node) { c.t.Helper(); c.change("wipe", nodes) }

// ExpectCrash declares that these nodes may exit by themselves. Any other such exit fails the test.
func (c *Cluster) ExpectCrash(nodes ...Node) { c.t.Helper(); c.change("expect-crash", nodes) }

// A Status is the state that a node reports. A field is zero if the system does not report it.
type Status struct {
	Node        Node   `json:"node"`
	Group       string `json:"group"`
	Role        string `json:"role"` // such as "leader" or "follower"
	Term        uint64 `json:"term"`
	Leader      Node   `json:"leader"`
	CommitIndex uint64 `json:"commit_index"`
	LastApplied uint64 `json:"last_applied"`
	LastIndex   uint64 `json:"last_index"`
	Error       string `json:"error"` // why the node did not respond
}

// Leads reports whether the node claims to be the leader. It may be mistaken, if it is cut off.
func (s Status) Leads() bool { return s.Role == "leader" }

// Statuses queries all nodes.
func (c *Cluster) Statuses() map[Node]Status {
	c.t.Helper()
	statuses, err := c.statuses(c.ctx)
	c.must(err)
	return statuses
}

func (c *Cluster) statuses(ctx context.Context) (map[Node]Status, error) {
	var list []Status
	err := c.TryRequest(ctx, http.MethodGet, "/status", nil, &list)
	statuses := map[Node]Status{}
	for _, status := range list {
		statuses[status.Node] = status
	}
	return statuses, err
}

// Leader returns the leader that a majority of the nodes confirms now, if there is one.
func (c *Cluster) Leader() (leader Node, ok bool) {
	c.t.Helper()
	var result struct{ Node Node }
	c.request(http.MethodGet, "/leader", nil, &result)
	return result.Node, result.Node != 0
}

// WaitForLeader waits for a leader that a majority of the nodes confirms.
func (c *Cluster) WaitForLeader(options ...LeaderOption) Node {
	c.t.Helper()
	leader, err := c.TryWaitForLeader(c.ctx, options...)
	c.must(err)
	return leader
}

// TryWaitForLeader is like [Cluster.WaitForLeader], but returns [ErrTimeout] if there is no such leader in time.
func (c *Cluster) TryWaitForLeader(ctx context.Context, options ...LeaderOption) (Node, error) {
	body := object{}
	for _, option := range options {
		option.applyToLeader(body)
	}
	var result struct{ Node Node }
	err := c.wait(ctx, "/leader", body, &result)
	return result.Node, err
}

// WaitForConsensus waits until all nodes agree on the leader, the term and their positions in the log.
func (c *Cluster) WaitForConsensus(limit ...Limit) {
	c.t.Helper()
	c.must(c.wait(c.ctx, "/consensus", limited(object{}, limit), nil))
}

// WaitUntil queries the nodes until their statuses meet a condition. The description is for the error message.
func (c *Cluster) WaitUntil(description string, condition func(map[Node]Status) bool, limit ...Limit) {
	c.t.Helper()
	c.must(c.TryWaitUntil(c.ctx, description, condition, limit...))
}

// TryWaitUntil is like [Cluster.WaitUntil], but returns [ErrTimeout] if the condition is not met in time.
func (c *Cluster) TryWaitUntil(ctx context.Context, description string, condition func(map[Node]Status) bool, limit ...Limit) error {
	timeout := c.timeoutOf(limit)
	deadline, seen := time.Now().Add(timeout), ""
	for {
		statuses, err := c.statuses(ctx)
		if err != nil {
			return fmt.Errorf("waiting until %s: %w; last seen:%s", description, err, seen)
		}
		if condition(statuses) {
			return nil
		}
		seen = ""
		for _, node := range c.Nodes() {
			seen += fmt.Sprintf("\n  %+v", statuses[node])
		}
		if time.Now().After(deadline) {
			message := fmt.Sprintf("waited %v in vain until %s; last seen:%s", timeout, description, seen)
			return &Error{Code: "timeout", Message: message}
		}
		time.Sleep(pollInterval)
	}
}
