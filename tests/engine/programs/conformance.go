// Uses goroutines, the collector, timers, sockets, signals and a subprocess, and prints the same on Linux and under the
// engine.
package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for {
			connection := must(listener.Accept())
			go func() { io.Copy(connection, connection); connection.Close() }()
		}
	}()
	sizes := make(chan int)
	for i := 1; i <= 8; i++ {
		go func(size int) {
			connection := must(net.Dial("tcp", listener.Addr().String())).(*net.TCPConn)
			go func() { connection.Write(make([]byte, size)); connection.CloseWrite() }()
			time.Sleep(time.Millisecond)
			runtime.GC()
			sizes <- len(must(io.ReadAll(connection)))
		}(i * 50000)
	}
	total := 0
	for i := 0; i < 8; i++ {
		total += <-sizes
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	syscall.Kill(os.Getpid(), syscall.SIGUSR1)
	fmt.Println(total, <-signals, string(must(exec.Command("/bin/echo", "-n", "child").Output())))
	fmt.Println("passed")
}
