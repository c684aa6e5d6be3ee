// The race of examples/flaky/commit_test.c, as a Go test.
package commit

import (
	"sync"
	"testing"
)

var lock sync.Mutex
var commitIndex int

func getCommitIndex() int {
	lock.Lock()
	defer lock.Unlock()
	return commitIndex
}

func onAcknowledged(index int) {
	if index > getCommitIndex() {
		lock.Lock()
		commitIndex = index
		lock.Unlock()
	}
}

func TestCommitIndex(t *testing.T) {
	var followers sync.WaitGroup
	for _, index := range []int{9, 7} {
		followers.Add(1)
		go func(index int) {
			defer followers.Done()
			onAcknowledged(index)
		}(index)
	}
	followers.Wait()
	if index := getCommitIndex(); index != 9 {
		t.Fatalf("the commit index went back to %d", index)
	}
}
