// A lock that is released too early: races gap buggy|endless|sound.
// It prints "broken" or "passed". An endless race is buggy, and goes on until the bug shows.
package main

import (
	"fmt"
	"math/rand"
	"os"
	"sync"
	"time"
)

var lock sync.Mutex
var count int

func add(isBuggy bool) {
	lock.Lock()
	seen := count
	if isBuggy {
		lock.Unlock()
		lock.Lock() // the gap
	}
	count = seen + 1
	lock.Unlock()
}

func race() bool {
	count = 0
	var workers sync.WaitGroup
	for worker := 0; worker < 2; worker++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for round := 0; round < 400; round++ {
				time.Sleep(time.Duration(rand.Intn(20000)) * time.Microsecond)
				add(os.Args[2] != "sound")
			}
		}()
	}
	workers.Wait()
	return count == 800
}

func main() {
	passed := true
	for again := true; again; again = passed && os.Args[2] == "endless" {
		passed = race()
	}
	fmt.Println(map[bool]string{true: "passed", false: "broken"}[passed])
}
