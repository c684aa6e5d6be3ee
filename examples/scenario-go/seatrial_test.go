// A client for the control API of `seatrial up`. Copy this file into your own tests.
package scenario

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"testing"
)

type object map[string]any

// answer holds the fields of all responses.
type answer struct {
	ID, Node, Matched         int
	Followers                 []int
	Validity, Summary, Report string
	Warnings                  []string
}

type cluster struct{ t *testing.T }

// connect waits until the nodes agree. The faults and workloads of the test end with it.
func connect(t *testing.T) cluster {
	c := cluster{t}
	t.Cleanup(func() {
		c.healAll()
		c.send("DELETE", "/traffic", nil)
	})
	c.post("/consensus", object{})
	return c
}

func (c cluster) send(method, path string, body object) []byte {
	c.t.Helper()
	encoded, _ := json.Marshal(body)
	request, _ := http.NewRequest(method, os.Getenv("SEATRIAL_CONTROL")+path, bytes.NewReader(encoded))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		c.t.Fatalf("%v; run the tests with `seatrial up -- go test`", err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		c.t.Fatalf("%s %s: %s", method, path, text)
	}
	return text
}

func (c cluster) post(path string, body object) (result answer) {
	c.t.Helper()
	if err := json.Unmarshal(c.send("POST", path, body), &result); err != nil {
		c.t.Fatal(err)
	}
	return result
}

// leader waits until a running node leads, and returns it and the other nodes.
func (c cluster) leader() (int, []int) {
	c.t.Helper()
	found := c.post("/leader", object{})
	return found.Node, found.Followers
}

// inject starts a fault, and returns its path.
func (c cluster) inject(fault string, node int, settings object) string {
	c.t.Helper()
	return fmt.Sprint("/faults/", c.post("/faults", object{"fault": fault, "target": node, "settings": settings}).ID)
}

// drop drops the messages of some types that a node sends ("out") or receives ("in").
func (c cluster) drop(node int, direction string, types ...string) string {
	c.t.Helper()
	return c.inject("messages", node, object{"rule": "drop", "direction": direction, "types": types})
}

func (c cluster) waitForMessages(filter string, count int) {
	c.t.Helper()
	c.post(filter+"/wait", object{"count": count})
}

func (c cluster) heal(fault string) {
	c.t.Helper()
	c.send("DELETE", fault, nil)
}

func (c cluster) healAll() {
	c.t.Helper()
	c.heal("/faults")
}

// traffic starts a workload, and returns its path.
func (c cluster) traffic(workload string) string {
	c.t.Helper()
	return fmt.Sprint("/traffic/", c.post("/traffic", object{"workloads": []string{workload}, "rate": 200}).ID)
}

func (c cluster) progress(traffic string, operations int) {
	c.t.Helper()
	c.post(traffic+"/progress", object{"more": operations, "timeout_s": 60})
}

func (c cluster) assertValid(traffic string) {
	c.t.Helper()
	verdict := c.post(traffic+"/verdict", object{})
	for _, warning := range verdict.Warnings {
		c.t.Log(warning)
	}
	if verdict.Validity != "VALID" {
		c.t.Fatalf("%s\nreport: %s", verdict.Summary, verdict.Report)
	}
}
