package seatrial

import "slices"

// Traits describes what a system has and promises, so that a suite for several systems can skip what does not apply.
type Traits struct {
	HasStatus           bool   `json:"has_status"` // whether the nodes report their leader
	HasKeys             bool   `json:"has_keys"`   // whether it has a key-value client or an HTTP endpoint
	HasTopics           bool   `json:"has_topics"` // whether it has a Kafka endpoint
	ChangesMembers      bool   `json:"changes_members"`
	TransfersLeadership bool   `json:"transfers_leadership"`
	LosesPower          bool   `json:"loses_power"` // whether PowerFailure can work: the writes are tracked, and avoid io_uring
	KeyGroup            string `json:"key_group"`   // the Raft group that holds the keys, if it is not the default one
	Consistency         string `json:"consistency"` // of its reads, such as "linearizable" or "eventual"
	// SurvivesOnAllNodes lists the faults that lose no data even if they hit all nodes: "kill" and "power-failure".
	SurvivesOnAllNodes []string `json:"survives_on_all_nodes"`
}

// Traits returns what the system's file declares.
func (c *Cluster) Traits() Traits {
	traits := c.ready.Traits
	traits.SurvivesOnAllNodes = slices.Clone(traits.SurvivesOnAllNodes)
	return traits
}
