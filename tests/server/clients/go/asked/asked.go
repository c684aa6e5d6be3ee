// Package asked is how a program on one Kafka client is told what to do: by one JSON object a line on standard input,
// {"id", "call", ...}.
//
// Each call runs in a goroutine of its own and is answered by {"id", "result"} or {"id", "error"}, in any order. Bytes
// are in base64. The process ends when its input does.
package asked

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"
)

const deadline = 90 * time.Second

type Request struct {
	ID         int      `json:"id"`
	Call       string   `json:"call"`
	Topic      string   `json:"topic"`
	Group      string   `json:"group"`
	Partitions int32    `json:"partitions"`
	Records    []Record `json:"records"`
	Acks       int      `json:"acks"`
	Idempotent bool     `json:"idempotent"`
	Codec      string   `json:"codec"`
	PauseMs    int      `json:"pause_ms"`
	Offset     int64    `json:"offset"`
	Count      int      `json:"count"`
	Rack       string   `json:"rack"`
	When       int64    `json:"when"`
	Name       string   `json:"name"`
	Value      string   `json:"value"`
	Node       int32    `json:"node"`
	Before     int64    `json:"before"`
	Replicas   []int32  `json:"replicas"`
	Expression string   `json:"expression"`
	Commits    []bool   `json:"commits"`
}

type Record struct {
	Offset      int64    `json:"offset"`
	Value       []byte   `json:"value"`
	Key         []byte   `json:"key"`
	Headers     []Header `json:"headers"`
	TimestampMs *int64   `json:"timestamp_ms"`
}

// Header is [name, value] in JSON.
type Header struct {
	Name  string
	Value []byte
}

func (h Header) MarshalJSON() ([]byte, error) {
	return json.Marshal([]any{h.Name, h.Value})
}

func (h *Header) UnmarshalJSON(text []byte) error {
	return json.Unmarshal(text, &[]any{&h.Name, &h.Value})
}

// Serve has everything answered until the input ends.
func Serve(answer func(context.Context, Request) (any, error)) {
	var printing sync.Mutex
	lines := bufio.NewReader(os.Stdin)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return
		}
		var request Request
		if err := json.Unmarshal(line, &request); err != nil {
			panic(err)
		}
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), deadline)
			defer cancel()
			told := map[string]any{"id": request.ID}
			if result, err := answer(ctx, request); err != nil {
				told["error"] = err.Error()
			} else {
				told["result"] = result
			}
			text, _ := json.Marshal(told)
			printing.Lock()
			defer printing.Unlock()
			fmt.Println(string(text))
		}()
	}
}

// First is the first error that is one.
func First(errors ...error) error {
	for _, err := range errors {
		if err != nil {
			return err
		}
	}
	return nil
}
