// The twin of probe_node.py as a static binary that uses no libc: probe_node DIRECTORY HOST PORT.
package main

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func monotonic() float64 {
	var now syscall.Timespec
	syscall.Syscall(syscall.SYS_CLOCK_GETTIME, 1, uintptr(unsafe.Pointer(&now)), 0)
	return float64(now.Nano()) / 1e9
}

var line = append(bytes.Repeat([]byte("."), 8191), '\n')

func perform(action string, data int) float64 {
	var err error
	began := monotonic()
	switch action {
	case "clock":
		return float64(time.Now().UnixNano())/1e9 - began
	case "write":
		_, err = syscall.Write(data, []byte("x"))
	case "sync":
		err = syscall.Fsync(data)
	case "timed-sync":
		if err = syscall.Fsync(data); err == nil {
			return monotonic() - began
		}
	case "open":
		var file int
		if file, err = syscall.Open(os.DevNull, syscall.O_RDONLY, 0); err == nil {
			syscall.Close(file)
		}
	case "allocate":
		var memory []byte
		if memory, err = syscall.Mmap(-1, 0, 1<<28, syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON); err == nil {
			syscall.Munmap(memory)
		}
	case "print":
		syscall.Write(1, line)
	case "crash":
		fmt.Fprintln(os.Stderr, "the probe was told to crash")
		os.Exit(3)
	}
	number, _ := err.(syscall.Errno)
	return float64(number)
}

func create(directory, name string, access int) int {
	return must(syscall.Open(filepath.Join(directory, name), access|syscall.O_CREAT, 0o644))
}

func main() {
	directory, reports, pid := os.Args[1], filepath.Dir(os.Args[1]), os.Getpid()
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	requests := create(reports, "request", syscall.O_RDONLY)
	read := func() (request [64]byte) {
		syscall.Pread(requests, request[:], 0)
		return
	}
	done := read()
	listener := must(net.Listen("tcp", net.JoinHostPort(os.Args[2], os.Args[3])))
	defer listener.Close()
	data := create(directory, fmt.Sprintf("data-%d-0", pid), syscall.O_WRONLY)
	syscall.Fsync(data)
	fmt.Sprintln(perform("", data)) // The runtime must not need more memory for this under a memory limit.
	report := create(reports, fmt.Sprintf("report-%d-0", pid), syscall.O_WRONLY)
	for len(stop) == 0 {
		syscall.Write(report, []byte("beat\n"))
		if request := read(); request != done && request == read() {
			done = request
			words := strings.Fields(string(request[:]))
			syscall.Write(report, []byte(fmt.Sprintln(words[0], perform(words[1], data))))
		}
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(50 * time.Millisecond)
	create(reports, fmt.Sprintf("terminated-%d", pid), syscall.O_WRONLY)
}
