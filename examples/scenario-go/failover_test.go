// Run with `seatrial up --system hashicorp-raft -- go test`.
package scenario

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

func call(t *testing.T, method, url, body string) (int, string) {
	request, _ := http.NewRequest(method, url, strings.NewReader(body))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

func control(t *testing.T, method, path, body string) string {
	status, text := call(t, method, os.Getenv("SEATRIAL_CONTROL")+path, body)
	if status >= 300 {
		t.Fatal(text)
	}
	return text
}

type node struct {
	Node  int
	HTTP  string
	Leads []string
}

// leaderOtherThan waits until a node other than former leads.
func leaderOtherThan(t *testing.T, former node) node {
	for range 300 {
		var nodes []node
		json.Unmarshal([]byte(control(t, "GET", "/nodes", "")), &nodes)
		for _, one := range nodes {
			if len(one.Leads) > 0 && one.Node != former.Node {
				return one
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
	t.Fatal("no leader was elected")
	return former
}

// exists repeats a read until it succeeds, and reports whether the key has a value.
func exists(t *testing.T, url string) bool {
	for range 300 {
		if status, _ := call(t, "GET", url, ""); status < 500 {
			return status == http.StatusOK
		}
		time.Sleep(100 * time.Millisecond)
	}
	t.Fatal("no read succeeded")
	return false
}

func TestWritesSurviveTheReturnOfAnIsolatedLeader(t *testing.T) {
	old := leaderOtherThan(t, node{})
	control(t, "POST", "/faults", fmt.Sprintf(`{"fault": "isolate", "target": %d}`, old.Node))
	url := leaderOtherThan(t, old).HTTP + "/api/v1/kv/{n}"
	control(t, "POST", "/records", `{"url": "`+url+`", "method": "PUT", "value": "v{n}", "count": 20, "retries": 5}`)
	control(t, "POST", "/drain", `{}`)
	control(t, "DELETE", "/faults", "")
	var stored []string
	for n := 1; n <= 20; n++ {
		if exists(t, fmt.Sprint(old.HTTP, "/api/v1/kv/", n)) {
			stored = append(stored, fmt.Sprint(n))
		}
	}
	verdict := control(t, "POST", "/verdict", `{"results": [`+strings.Join(stored, ",")+`]}`)
	if !strings.Contains(verdict, `"validity":"VALID"`) {
		t.Fatal(verdict)
	}
}
