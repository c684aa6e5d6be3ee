// A node whose assertions fail only at its first start. This version of the SDK truncates its output file.
package main

import (
	"net"
	"os"

	"github.com/antithesishq/antithesis-sdk-go/assert"
)

func main() {
	if _, err := os.Stat(os.Args[1] + "/started"); err != nil {
		assert.Unreachable("no marker", map[string]any{"first": true})
	}
	assert.Reachable("a node starts", nil)
	os.WriteFile(os.Args[1]+"/started", nil, 0o644)
	listener, _ := net.Listen("tcp", os.Args[2])
	for {
		listener.Accept()
	}
}
