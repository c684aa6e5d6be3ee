// A node that passes the failpoint "tick" of gofail or pingcap/failpoint every 10 ms. It never reaches "unused".
// The calls are those that the libraries' code generators insert.
package main

import (
	"fmt"
	"net"
	"os"
	"time"

	"github.com/pingcap/failpoint"
	gofail "go.etcd.io/gofail/runtime"
)

var tick, _ = gofail.NewFailpoint("tick"), gofail.NewFailpoint("unused")

func handle(value any) {
	switch value {
	case "crash":
		os.Exit(3)
	case nil:
	default:
		fmt.Println("error:", value)
	}
}

func main() {
	listener, _ := net.Listen("tcp", os.Args[1])
	defer listener.Close()
	for range time.Tick(10 * time.Millisecond) {
		if value, err := tick.Acquire(); err == nil {
			handle(value)
		}
		if value, err := failpoint.Eval("tick"); err == nil {
			handle(value)
		}
	}
}
