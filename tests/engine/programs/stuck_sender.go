// Sends to a channel that nobody reads while it holds a mutex. Others queue at two locks of one function.
package main

import (
	"sync"
	"time"
)

var mutex sync.Mutex

//go:noinline
func deliver(results chan int) {
	mutex.Lock()
	results <- 1 // blamed
}

func call() {
	mutex.Lock()
	mutex.Unlock()
	time.Sleep(200 * time.Millisecond)
	mutex.Lock()
}

func main() {
	go call()
	time.Sleep(100 * time.Millisecond)
	go deliver(make(chan int))
	time.Sleep(200 * time.Millisecond)
	go call()
	time.Sleep(100 * time.Second)
}
