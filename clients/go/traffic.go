package seatrial

import (
	"fmt"
	"net/http"
)

// A Load describes background traffic. Its zero value is the system's default workload at 50 requests per second.
type Load struct {
	Workloads   []string `json:"workloads,omitempty"` // names from `seatrial list workloads`, such as "kv" or "set"
	Rate        float64  `json:"rate,omitempty"`      // requests per second
	Consistency string   `json:"consistency,omitempty"`
}

// Traffic is a running background load. It uses keys of its own, and is checked at the end of the test.
type Traffic struct {
	cluster *Cluster
	path    string
}

// Traffic starts a background load.
func (c *Cluster) Traffic(load Load) *Traffic {
	c.t.Helper()
	var result struct{ ID int }
	c.request(http.MethodPost, "/traffic", load, &result)
	return &Traffic{c, fmt.Sprint("/traffic/", result.ID)}
}

// Progress waits until this many further operations have been acknowledged.
func (t *Traffic) Progress(operations int, limit ...Limit) {
	c := t.cluster
	c.t.Helper()
	c.must(c.wait(c.ctx, t.path+"/progress", limited(object{"more": operations}, limit), nil))
}

// Stop ends the load.
func (t *Traffic) Stop() {
	t.cluster.t.Helper()
	t.cluster.request(http.MethodDelete, t.path, nil, nil)
}

// Performance holds the throughput and latency of a load, as its clients saw them.
type Performance struct {
	Acknowledged      int     `json:"acknowledged"`
	NotAcknowledged   int     `json:"not_acknowledged"`
	PerSecond         float64 `json:"per_second"`
	LatencyMsMedian   float64 `json:"latency_ms_median"`
	LatencyMsP99      float64 `json:"latency_ms_p99"`
	LongestGapSeconds float64 `json:"longest_gap_s"` // the longest time without an acknowledgement
}

// Performance returns the figures of the load so far.
func (t *Traffic) Performance() (result Performance) {
	t.cluster.t.Helper()
	t.cluster.request(http.MethodGet, t.path+"/performance", nil, &result)
	return result
}
