package seatrial

import (
	"strconv"
	"time"
)

// DefaultTimeout is the time limit of a wait or a request, unless [Timeout] or [Within] sets another.
const DefaultTimeout = 30 * time.Second

// A StartOption configures the cluster that [Start] creates.
type StartOption func(*config)

type config struct {
	values    map[string]string // by option of `seatrial up`
	options   map[string]string // of the system
	flags     []string
	noInstall bool
	timeout   time.Duration
}

func value(flag, text string) StartOption {
	return func(c *config) { c.values[flag] = text }
}

// Nodes sets the number of nodes. The default is 3.
func Nodes(count int) StartOption { return value("--nodes", strconv.Itoa(count)) }

// Seed sets the seed of Seatrial's random choices. The default is 0.
func Seed(seed uint32) StartOption { return value("--seed", strconv.FormatUint(uint64(seed), 10)) }

// Environment selects where the nodes run: "local", the default, or "netns" for a network namespace each.
func Environment(name string) StartOption { return value("--env", name) }

// Out sets the directory for the logs and reports of failed tests. The default is runs.
func Out(directory string) StartOption { return value("--out", directory) }

// Option sets an option of the system, such as a tunable of its file.
func Option(name, value string) StartOption {
	return func(c *config) { c.options[name] = value }
}

// NoInstall omits the install command of the system's file.
func NoInstall() StartOption {
	return func(c *config) { c.noInstall = true }
}

// Flags passes further arguments to `seatrial up`, such as "--system-version=3.5.21".
func Flags(arguments ...string) StartOption {
	return func(c *config) { c.flags = append(c.flags, arguments...) }
}

// Timeout sets the time limit of the cluster's waits and requests, and of each step of its final check.
func Timeout(limit time.Duration) StartOption {
	return func(c *config) { c.timeout = limit }
}

// A LeaderOption is an option of [Cluster.WaitForLeader].
type LeaderOption interface{ applyToLeader(object) }

// A KeyOption is an option of [Cluster.Put], [Cluster.Get], [Cluster.Delete] and the methods of [Partition].
type KeyOption interface{ applyToKey(object) }

// A Limit is the time limit of one call. It is also a [LeaderOption] and a [KeyOption].
type Limit struct{ limit time.Duration }

// Within sets the time limit of one call.
func Within(limit time.Duration) Limit { return Limit{limit} }

func (l Limit) applyToLeader(body object) { body[timeoutField] = l.limit }
func (l Limit) applyToKey(body object)    { body[timeoutField] = l.limit }

func limited(body object, limits []Limit) object {
	for _, l := range limits {
		body[timeoutField] = l.limit
	}
	return body
}

type leaderOption func(object)

func (o leaderOption) applyToLeader(body object) { o(body) }

func addNodes(field string, nodes []Node) LeaderOption {
	return leaderOption(func(body object) {
		earlier, _ := body[field].([]Node)
		body[field] = append(append([]Node{}, earlier...), nodes...)
	})
}

// Not accepts only a leader other than these nodes.
func Not(nodes ...Node) LeaderOption { return addNodes("other_than", nodes) }

// Among accepts only one of these nodes as the leader.
func Among(nodes ...Node) LeaderOption { return addNodes("among", nodes) }

// Group selects the Raft group, in a system that has several. An empty name selects the default group.
func Group(name string) LeaderOption {
	return leaderOption(func(body object) {
		if name != "" {
			body["group"] = name
		}
	})
}

type keyOption func(object)

func (o keyOption) applyToKey(body object) { o(body) }

// Via sends a request to this node, which may redirect or forward it. By default, a write goes to the leader if
// that is known, and otherwise the running nodes are tried in turn.
func Via(node Node) KeyOption {
	return keyOption(func(body object) { body["via"] = node })
}

// Once makes a single attempt. By default, a request is repeated until it succeeds or reaches its time limit.
func Once() KeyOption {
	return keyOption(func(body object) { body["retries"] = false })
}
