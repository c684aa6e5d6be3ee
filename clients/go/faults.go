package seatrial

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// A Fault is an injected fault. It lasts until it is healed or the test ends.
type Fault struct {
	cluster *Cluster
	path    string
}

// Settings holds the settings of a fault by name. `seatrial docs NAME` lists those of each fault.
type Settings map[string]any

func (c *Cluster) inject(body object) *Fault {
	c.t.Helper()
	var result struct{ ID int }
	c.request(http.MethodPost, "/faults", body, &result)
	fault := &Fault{c, fmt.Sprint("/faults/", result.ID)}
	c.faults.Store(fault, nil)
	return fault
}

// Inject starts any fault of `seatrial list faults` on these nodes. The settings may be nil.
func (c *Cluster) Inject(fault string, settings Settings, nodes ...Node) *Fault {
	c.t.Helper()
	if settings == nil {
		settings = Settings{}
	}
	return c.inject(object{"fault": fault, "settings": settings, "target": append([]Node{}, nodes...)})
}

// Partition cuts these nodes off from all others. They still reach each other, and clients reach all nodes.
func (c *Cluster) Partition(nodes ...Node) *Fault {
	c.t.Helper()
	return c.PartitionGroups(append([]Node{}, nodes...))
}

// PartitionGroups cuts all links between the groups. The remaining nodes form one more group.
func (c *Cluster) PartitionGroups(groups ...[]Node) *Fault {
	c.t.Helper()
	return c.inject(object{"fault": "partition", "groups": append([][]Node{}, groups...)})
}

// Cut stops the traffic from one node to another. The opposite direction still works.
func (c *Cluster) Cut(from, to Node) *Fault {
	c.t.Helper()
	return c.inject(object{"fault": "cut", "links": [][]Node{{from, to}}})
}

// Latency delays the traffic between these nodes and the others, in each direction.
func (c *Cluster) Latency(delay time.Duration, nodes ...Node) *Fault {
	c.t.Helper()
	return c.Inject("latency", Settings{"latency_ms": delay.Milliseconds(), "jitter_ms": 0}, nodes...)
}

// A Rule says what a [Filter] does with the messages that it matches.
type Rule string

// The rules of a [Filter].
const (
	Drop      Rule = "drop"
	Hold      Rule = "hold" // Deliver them when the filter is healed.
	Delay     Rule = "delay"
	Reorder   Rule = "reorder"
	Duplicate Rule = "duplicate"
	Count     Rule = "count" // Only count them.
)

// A Direction selects the messages that a node receives or sends.
type Direction string

// The directions of a [Filter]. The default is both.
const (
	Incoming Direction = "in"
	Outgoing Direction = "out"
)

// A Filter selects single messages between nodes. The system's file must describe its messages.
type Filter struct {
	Rule        Rule // The default is Drop.
	Direction   Direction
	Types       []string      // such as a URL path or a gRPC method; the default is all
	Peers       []Node        // the nodes at the other end; the default is all
	After       int           // the number of matching messages that pass first, on each link
	Limit       int           // the most messages that the rule acts on, on each link; 0 means no limit
	Probability float64       // of acting on each further message; 0 means the rule's default
	Delay       time.Duration // for the rules Delay and Reorder
}

// Filter applies a filter to the messages of these nodes.
func (c *Cluster) Filter(filter Filter, nodes ...Node) *Fault {
	c.t.Helper()
	settings := Settings{
		"rule":     Drop,
		"types":    append([]string{}, filter.Types...),
		"peers":    append([]Node{}, filter.Peers...),
		"after":    filter.After,
		"delay_ms": filter.Delay.Seconds() * 1000,
	}
	if filter.Rule != "" {
		settings["rule"] = filter.Rule
	}
	if filter.Direction != "" {
		settings["direction"] = filter.Direction
	}
	if filter.Limit != 0 {
		settings["limit"] = filter.Limit
	}
	if filter.Probability != 0 {
		settings["probability"] = filter.Probability
	}
	return c.Inject("messages", settings, nodes...)
}

// HealAll heals every [Fault]. It does not undo [Cluster.Kill] or [Cluster.Pause].
func (c *Cluster) HealAll() {
	c.t.Helper()
	c.request(http.MethodDelete, "/faults", nil, nil)
}

// Heal ends the fault. It does nothing if the fault has already ended.
func (f *Fault) Heal() {
	f.cluster.t.Helper()
	f.cluster.must(f.heal(f.cluster.ctx))
}

func (f *Fault) heal(ctx context.Context) error {
	err := f.cluster.TryRequest(ctx, http.MethodDelete, f.path, nil, nil)
	if failure := (*Error)(nil); errors.As(err, &failure) && failure.Status == http.StatusNotFound {
		return nil
	}
	return err
}

// Matched returns the number of messages that a filter has matched.
func (f *Fault) Matched() int {
	f.cluster.t.Helper()
	var result struct{ Matched int }
	f.cluster.request(http.MethodGet, f.path, nil, &result)
	return result.Matched
}

// WaitForMessages waits until a filter has matched this many messages since it began.
func (f *Fault) WaitForMessages(count int, limit ...Limit) {
	c := f.cluster
	c.t.Helper()
	c.must(c.wait(c.ctx, f.path+"/wait", limited(object{"count": count}, limit), nil))
}
