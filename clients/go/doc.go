// Package seatrial gives each test a cluster of its own, injects faults into it, and checks it when the test ends.
//
//	func TestFailover(t *testing.T) {
//		t.Parallel()
//		c := seatrial.Start(t, "store.toml", seatrial.Nodes(3))
//		old := c.WaitForLeader()
//		c.Put("x", "1")
//		split := c.Partition(old)
//		c.WaitForLeader(seatrial.Not(old))
//		split.Heal()
//		if value, _ := c.Get("x", seatrial.Via(old)); value != "1" {
//			t.Errorf("x = %q", value)
//		}
//	}
//
// The package runs the program seatrial, which must be on the PATH or be named by the variable SEATRIAL_BIN. The
// command `seatrial docs go-and-rust` prints the guide.
//
// # Errors
//
// Most methods end the test with [testing.TB.Fatal] if they fail, so call them from the test's own goroutine. The
// methods whose names begin with Try take a context and return an error instead. Use them in other goroutines, and
// for requests that you expect to fail.
//
// # The end of a test
//
// When a test ends, the package heals all faults, reads the keys back and checks the run. A crashed node, a lost write,
// a fault that could not work or a check that could not be made fails the test. The nodes' logs and a report of a
// failed test stay in the directory runs. The cluster also stops if the test's process is killed.
package seatrial
