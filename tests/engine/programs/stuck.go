// Locks a mutex twice, while other goroutines queue for it or are idle.
package main

import (
	"sync"
	"time"
)

var mutex sync.Mutex

func size() {
	mutex.Lock() // blamed
	defer mutex.Unlock()
}

func handle(relocks bool) {
	mutex.Lock()
	defer mutex.Unlock()
	if relocks {
		size() // caller
	}
}

func await(work chan int) {
	for range work {
	}
}

func main() {
	go await(make(chan int))
	go handle(true)
	time.Sleep(100 * time.Millisecond)
	go handle(false)
	time.Sleep(100 * time.Second)
}
