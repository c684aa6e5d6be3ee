package seatrial_test

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"seatrial"
)

const raft = "../../examples/raft/raftkv.toml"

func TestKeysNodesAndErrors(t *testing.T) {
	t.Parallel()
	c := seatrial.Start(t, raft, seatrial.Out(t.TempDir()), seatrial.Option("batch", "4"))
	old := c.WaitForLeader()
	c.Put("x", "1")
	split := c.Partition(old)
	c.WaitForLeader(seatrial.Not(old))
	c.WaitUntil("the old leader redirects no client", func(s map[seatrial.Node]seatrial.Status) bool {
		return s[old].Error == "" && (s[old].Leader == old || s[old].Leader == 0)
	})
	err := c.TryPut(context.Background(), "y", "1", seatrial.Via(old), seatrial.Within(300*time.Millisecond))
	if !errors.Is(err, seatrial.ErrUnavailable) {
		t.Errorf("a write to an isolated leader returned %#v", err)
	}
	_, err = c.TryWaitForLeader(context.Background(), seatrial.Among(old), seatrial.Within(100*time.Millisecond))
	if !errors.Is(err, seatrial.ErrTimeout) || !strings.Contains(err.Error(), "last seen") {
		t.Errorf("a wait in vain returned %v", err)
	}
	split.Heal()
	split.Heal()
	if value, ok := c.Get("x", seatrial.Via(old)); value != "1" || !ok {
		t.Errorf("x = %q, %v", value, ok)
	}
	if _, ok := c.Get("absent"); ok {
		t.Error("an absent key exists")
	}
	if err := c.TryDelete(context.Background(), "x"); !errors.Is(err, seatrial.ErrNotSupported) {
		t.Errorf("a deletion returned %v", err)
	}
	if c.URL(old) != "http://"+c.Address(old, "http") || !strings.Contains(c.Log(old), "leader of term") {
		t.Errorf("URL %s, log %s", c.URL(old), c.Log(old))
	}
	c.Latency(10*time.Millisecond, old)
	c.Cut(1, 2).Heal()
	c.Pause(3)
	if status := c.Statuses()[3]; !strings.Contains(status.Error, "paused") {
		t.Errorf("a paused node has the status %+v", status)
	}
	var failure *seatrial.Error
	err = c.TryPut(context.Background(), "z", "1", seatrial.Via(3), seatrial.Within(300*time.Millisecond))
	if !errors.As(err, &failure) || failure.Code != "unavailable" {
		t.Errorf("a write to a paused node returned %#v", err)
	}
	c.Kill(3)
	err = c.TryPut(context.Background(), "z", "2", seatrial.Via(3), seatrial.Once())
	if !errors.As(err, &failure) || !failure.Definite {
		t.Errorf("a write to a node that is down returned %#v", err)
	}
}

func TestFiltersTrafficAndRecords(t *testing.T) {
	t.Parallel()
	c := seatrial.Start(t, "builtin", seatrial.Out(t.TempDir()))
	traffic := c.Traffic(seatrial.Load{Workloads: []string{"set"}, Rate: 20})
	filter := c.Filter(seatrial.Filter{Direction: seatrial.Incoming}, c.Others(c.WaitForLeader())[0])
	filter.WaitForMessages(2)
	filter.Heal()
	traffic.Progress(5)
	orders := c.Topic("orders", 2)[1]
	offset := orders.Produce("a")
	if records := orders.Fetch(offset); len(records) != 1 || records[0] != (seatrial.Record{Offset: offset, Value: "a"}) {
		t.Errorf("the partition has the records %v", records)
	}
	if matched, figures := filter.Matched(), traffic.Performance(); matched < 2 || figures.Acknowledged < 5 {
		t.Errorf("%d messages matched, and the traffic has %+v", matched, figures)
	}
}

var shared = seatrial.Share(raft, seatrial.Out(os.Getenv("OUT")), seatrial.Nodes(1))

func TestMain(m *testing.M) {
	switch os.Getenv("ENDING") {
	case "shared":
		shared.Run(m)
		return
	case "without-a-test":
		seatrial.Start(&testing.T{}, raft)
	}
	os.Exit(m.Run())
}

func cluster(t *testing.T) *seatrial.Cluster {
	if os.Getenv("ENDING") == "shared" {
		return shared.For(t)
	}
	return seatrial.Start(t, raft, seatrial.Out(os.Getenv("OUT")), seatrial.Nodes(1))
}

func TestTheFaultsOfASubtestEndWithIt(t *testing.T) {
	t.Parallel()
	c := seatrial.Start(t, raft, seatrial.Out(t.TempDir()))
	t.Run("split", func(t *testing.T) { c.For(t).PartitionGroups([]seatrial.Node{1}, []seatrial.Node{2}) })
	t.Run("write", func(t *testing.T) { c.For(t).Put("x", "1") })
}

func TestASharedClusterIsCheckedAfterTheLastTest(t *testing.T) {
	output := runChild(t, "ENDING=shared", "OUT="+t.TempDir())
	if !strings.Contains(output, "PASS") || !strings.Contains(output, "linearizability: INVALID") {
		t.Error(output)
	}
}

func TestAWrongWayOfSharingIsExplained(t *testing.T) {
	for _, ending := range []string{"without-a-test", "after-its-test"} {
		output := runChild(t, "ENDING="+ending, "OUT="+t.TempDir())
		if !strings.Contains(output, "seatrial.Share") || strings.Contains(output, "panic") {
			t.Error(output)
		}
	}
}

// TestChild fails in the way that TestFailures asks for.
func TestChild(t *testing.T) {
	ending := os.Getenv("ENDING")
	if ending == "" {
		t.Skip("only TestFailures runs this")
	}
	c := cluster(t)
	os.Stdout.WriteString("listening: " + c.Address(1, "http") + "\n")
	switch ending {
	case "error":
		t.Error("wrong")
	case "panic":
		panic("wrong")
	case "sigkill":
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	case "after-its-test":
		t.Run("first", func(t *testing.T) { c = seatrial.Start(t, raft, seatrial.Out(t.TempDir()), seatrial.Nodes(1)) })
		c.Put("x", "1")
	case "lost-write", "shared":
		c.Put("x", "1")
		c.Kill(1)
		c.Wipe(1)
	}
}

func runChild(t *testing.T, variables ...string) string {
	t.Helper()
	child := exec.Command(os.Args[0], "-test.run=^TestChild$")
	child.Env = append(os.Environ(), variables...)
	output, err := child.CombinedOutput()
	if err == nil {
		t.Fatalf("the test passed:\n%s", output)
	}
	return string(output)
}

func TestFailures(t *testing.T) {
	t.Parallel()
	for ending, want := range map[string]string{
		"error": "report: ", "panic": "TestChild panicked", "sigkill": "", "lost-write": "linearizability: INVALID",
	} {
		t.Run(ending, func(t *testing.T) {
			out := t.TempDir()
			output := runChild(t, "ENDING="+ending, "OUT="+out)
			address := regexp.MustCompile(`listening: (\S+)`).FindStringSubmatch(output)
			if address == nil || !strings.Contains(output, want) {
				t.Fatalf("the output lacks %q:\n%s", want, output)
			}
			if ending != "lost-write" && strings.Contains(output, "VALID") {
				t.Errorf("the test's own failure got a verdict:\n%s", output)
			}
			for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
				reports, _ := filepath.Glob(out + "/*-TestChild-*/report.html")
				connection, err := net.Dial("tcp", address[1])
				if err != nil && len(reports) == 1 {
					return
				} else if err == nil {
					connection.Close()
				}
				if time.Now().After(deadline) {
					t.Fatalf("the reports are %v, and a connection to the node gives %v", reports, err)
				}
			}
		})
	}
}

func TestAMissingOrOldProgramIsExplained(t *testing.T) {
	old := filepath.Join(t.TempDir(), "seatrial")
	if err := os.WriteFile(old, []byte("#!/bin/sh\necho 'No such option: --on-demand' >&2; exit 64"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, program := range []string{old, old + "-missing"} {
		if output := runChild(t, "ENDING=error", "SEATRIAL_BIN="+program); !strings.Contains(output, "pip install") {
			t.Error(output)
		}
	}
}
