// A client program for the built-in server's key-value API.
//
//	go build client.go
//	seatrial run --workload kv --client 'exec:./client {http_address}'
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
)

type body = map[string]any

type message struct {
	Src  string `json:"src"`
	Dest string `json:"dest"`
	Body body   `json:"body"`
}

var client = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}

func handle(request body) body {
	method, content := "GET", ""
	switch request["type"] {
	case "init":
		return body{"type": "init_ok"}
	case "write":
		method, content = "PUT", fmt.Sprint(request["value"])
	case "read":
	default:
		return body{"type": "error", "code": 10} // not supported
	}
	call, _ := http.NewRequest(method, fmt.Sprint("http://", os.Args[1], "/api/v1/kv/", request["key"]), strings.NewReader(content))
	response, err := client.Do(call)
	if err != nil {
		return body{"type": "error", "code": 13, "text": err.Error()} // the outcome is unknown
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode == 404 {
		return body{"type": "error", "code": 20} // no such key
	}
	if err != nil || response.StatusCode != 200 {
		return body{"type": "error", "code": 13, "text": response.Status}
	}
	return body{"type": fmt.Sprint(request["type"], "_ok"), "value": string(text)}
}

func main() {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	in.UseNumber()
	var printing sync.Mutex
	for {
		var request message
		if in.Decode(&request) != nil {
			return
		}
		go func() {
			reply := handle(request.Body)
			reply["in_reply_to"] = request.Body["msg_id"]
			printing.Lock()
			defer printing.Unlock()
			out.Encode(message{request.Dest, request.Src, reply})
		}()
	}
}
