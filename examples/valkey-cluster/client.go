// A client program for Valkey Cluster. It sends each request to its own node, and follows one redirection.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

type body = map[string]any

type message struct {
	Src  string `json:"src"`
	Dest string `json:"dest"`
	Body body   `json:"body"`
}

func failure(code int, text any) body {
	return body{"type": "error", "code": code, "text": fmt.Sprint(text)}
}

func send(address, kind, command string, mayRedirect bool) body {
	connection, err := net.DialTimeout("tcp", address, time.Second)
	if err != nil {
		return failure(11, err) // nothing was sent
	}
	defer connection.Close()
	connection.SetDeadline(time.Now().Add(time.Second))
	fmt.Fprint(connection, command, "\r\n")
	lines := bufio.NewReader(connection)
	line, err := lines.ReadString('\n')
	if line == "$-1\r\n" {
		return failure(20, "no such key")
	}
	if err == nil && line[0] == '$' { // the value follows its length
		line, err = lines.ReadString('\n')
	}
	words := strings.Fields(line)
	switch {
	case err != nil || len(words) == 0:
		return failure(13, err) // the outcome is unknown
	case words[0] == "-MOVED" && mayRedirect:
		return send(words[2], kind, command, false)
	case words[0] == "-MOVED" || words[0] == "-CLUSTERDOWN":
		return failure(11, words[0])
	case line[0] == '-':
		return failure(13, line)
	}
	return body{"type": kind + "_ok", "value": words[0]}
}

func handle(request body) body {
	switch request["type"] {
	case "init":
		return body{"type": "init_ok"}
	case "read":
		return send(os.Args[1], "read", fmt.Sprint("GET ", request["key"]), true)
	case "write":
		return send(os.Args[1], "write", fmt.Sprint("SET ", request["key"], " ", request["value"]), true)
	}
	return failure(10, "not supported")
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
