package seatrial

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

const howToShare = "to share a cluster between tests, create it with seatrial.Share, call its method Run in TestMain, " +
	"and call its method For in each test"

var errAcceptedFailure = errors.New("a test has accepted a failed check of the shared cluster, so the other tests " +
	"could not be checked; give that test a cluster of its own")

// A Shared is one cluster for all tests of a package.
//
//	var store = seatrial.Share("store.toml")
//
//	func TestMain(m *testing.M) { os.Exit(store.Run(m)) }
//
//	func TestPut(t *testing.T) { store.For(t).Put("x", "1") }
type Shared struct {
	system      string
	options     []StartOption
	running     atomic.Pointer[instance]
	mutex       sync.Mutex
	failedTests []string
}

// Share describes a cluster for several tests. [Shared.Run] starts it.
func Share(system string, options ...StartOption) *Shared {
	return &Shared{system: system, options: options}
}

// Run starts the cluster, runs the tests, and then checks and stops the cluster. It returns the tests' exit status.
// If the start or the final check fails, it exits with status 1 itself, because TestMain may ignore the result.
func (s *Shared) Run(m interface{ Run() int }) int {
	log := func(text string) { fmt.Fprintln(os.Stderr, text) }
	name := strings.TrimSuffix(filepath.Base(os.Args[0]), ".test")
	cluster, err := startInstance(context.Background(), s.system, name, s.options)
	if err != nil {
		log("seatrial: " + err.Error())
		os.Exit(1)
	}
	s.running.Store(cluster)
	status := m.Run()
	s.running.Store(nil)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	failure := ""
	if len(s.failedTests) > 0 {
		failure = strings.Join(s.failedTests, ", ") + " failed"
	}
	err = cluster.finish(failure, log)
	if cluster.reported.Load() && status == 0 {
		err = errors.Join(err, errAcceptedFailure)
	}
	if err != nil {
		log("seatrial: " + err.Error())
		os.Exit(1)
	}
	return status
}

// For returns the cluster for use in a test, as [Cluster.For] does.
func (s *Shared) For(t testing.TB) *Cluster {
	t.Helper()
	cluster := s.running.Load()
	if cluster == nil {
		t.Fatalf("seatrial: the shared cluster is not running; %s", howToShare)
	}
	preventCaching() // `go test` notices it only while the tests run.
	t.Cleanup(func() {
		if failureOf(t) != "" {
			s.mutex.Lock()
			defer s.mutex.Unlock()
			s.failedTests = append(s.failedTests, t.Name())
		}
	})
	return (&Cluster{instance: cluster, ctx: context.Background()}).For(t)
}

// For returns the same cluster for use in a subtest, which a failed call then ends.
//
// When that test ends, each [Fault] that it has injected is healed. Nodes that it has stopped or paused stay so. The
// final check is made only once, when the cluster stops. Call [Cluster.Verify] for an earlier one.
func (c *Cluster) For(t testing.TB) *Cluster {
	t.Helper()
	bound := &Cluster{instance: c.instance, t: t, ctx: c.ctx}
	if c.stopped.Load() {
		t.Fatalf("seatrial: the cluster has stopped with %s; %s", c.name, howToShare)
	}
	t.Cleanup(func() {
		t.Helper()
		defer bound.testEnded.Store(true)
		bound.faults.Range(func(fault, _ any) bool {
			if err := fault.(*Fault).heal(context.Background()); err != nil {
				t.Errorf("seatrial: a fault could not be healed: %v", err)
			}
			return true
		})
	})
	return bound
}

// exitOnMisuse ends the process if no running test can be failed instead.
func exitOnMisuse(what string) {
	fmt.Fprintf(os.Stderr, "seatrial: %s; %s\n", what, howToShare)
	os.Exit(1)
}
