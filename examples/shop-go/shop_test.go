package shop

import (
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

func ask(path, body string) string {
	answer, _ := http.Post(os.Getenv("SEATRIAL_CONTROL")+path, "application/json", strings.NewReader(body))
	text, _ := io.ReadAll(answer.Body)
	return string(text)
}

func TestNoOrderIsLost(t *testing.T) {
	go Run(t.Context(), os.Getenv("BOOTSTRAP_SERVERS"))
	ask("/records", `{"topic": "orders", "count": 500, "rate": 100, "keys": 10}`)
	time.Sleep(2 * time.Second)
	ask("/faults", `{"fault": "kill", "target": "leader:orders/0", "duration_s": 2}`)
	verdict := ask("/verdict", `{"input": "orders", "output": "shipped", "group": "shop"}`)
	if !strings.Contains(verdict, `"VALID"`) {
		t.Fatal(verdict)
	}
}
