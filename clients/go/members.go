package seatrial

import (
	"fmt"
	"net/http"
)

// AddMember starts a new node, adds it to the cluster and returns it. The system's file must describe the operations
// add_member and remove_member.
func (c *Cluster) AddMember(limit ...Limit) Node {
	c.t.Helper()
	var added struct {
		Node Node
		place
	}
	c.must(c.wait(c.ctx, "/members", limited(object{}, limit), &added))
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.places[added.Node] = added.place
	return added.Node
}

// RemoveMember removes a node from the cluster.
func (c *Cluster) RemoveMember(node Node, limit ...Limit) {
	c.t.Helper()
	timeout := c.timeoutOf(limit)
	body := object{timeoutField: timeout.Seconds()}
	c.must(c.send(c.ctx, timeout, http.MethodDelete, fmt.Sprint("/members/", node), body, nil))
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.removed = append(c.removed, node)
}

// TransferLeadership asks the leader to hand over to a node, and waits until that node leads. The system's file must
// describe the operation transfer_leadership.
func (c *Cluster) TransferLeadership(to Node, limit ...Limit) {
	c.t.Helper()
	c.must(c.wait(c.ctx, "/transfer", limited(object{"node": to}, limit), nil))
}
