// Ends with one of two bugs, in one of several ways. Usage: crash SHAPE vote|index
package main

import (
	"log"
	"os"
	"runtime/debug"
	"strings"
	"time"
)

var message = "the log has a gap"

func vote()  { panic(message) }
func index() { panic(message) }

func repeat(bug func(), times int) {
	defer func() { panic(recover()) }()
	if times > 1 {
		repeat(bug, times-1)
	}
	bug()
}

func main() {
	bug := map[string]func(){"vote": vote, "index": index}[os.Args[2]]
	switch os.Args[1] {
	case "lines":
		message += strings.Repeat("\nan entry has an error\n\n  and more", 4)
	case "repeated":
		repeat(bug, 1)
	case "deep":
		repeat(bug, 20)
	case "wrapped":
		defer func() { recover(); panic("cannot start") }()
	case "logged":
		defer func() { log.Fatalf("panic: %v\n%s", recover(), debug.Stack()) }()
	case "printed":
		defer func() { debug.PrintStack(); log.Fatalf("fatal error: %v", recover()) }()
	case "timer":
		time.AfterFunc(0, bug)
		time.Sleep(time.Hour)
	}
	bug()
}
