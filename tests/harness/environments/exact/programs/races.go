// A lock that is released too early: races gap buggy|sound. It prints "broken" or "passed".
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

func main() {
	var workers sync.WaitGroup
	for worker := 0; worker < 2; worker++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for round := 0; round < 400; round++ {
				time.Sleep(time.Duration(rand.Intn(20000)) * time.Microsecond)
				add(os.Args[2] == "buggy")
			}
		}()
	}
	workers.Wait()
	fmt.Println(map[bool]string{true: "passed", false: "broken"}[count == 800])
}
