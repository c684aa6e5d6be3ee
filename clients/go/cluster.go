package seatrial

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A Cluster is the cluster of one test. Its Try methods are safe for concurrent use.
type Cluster struct {
	t       testing.TB
	ctx     context.Context
	timeout time.Duration
	process *process
	failed  atomic.Bool // whether the test has received a verdict other than VALID
	ready   struct {
		Control   string
		Nodes     []map[string]any
		Ports     map[Node]map[string]string
		Variables map[string]string
		Notices   []string
	}
}

// Start starts a cluster, and returns when its nodes are ready and, if they have a status, have elected a leader. The
// system is the path of a system file, or a name from `seatrial list systems`.
//
// The cluster is checked and stopped when the test ends.
func Start(t testing.TB, system string, options ...StartOption) *Cluster {
	t.Helper()
	return StartContext(context.Background(), t, system, options...)
}

// StartContext is like [Start], but the start and the methods without a context of their own fail once ctx is done.
// The final check does not depend on ctx.
func StartContext(ctx context.Context, t testing.TB, system string, options ...StartOption) *Cluster {
	t.Helper()
	settings := config{values: map[string]string{"--out": "runs"}, options: map[string]string{}, timeout: DefaultTimeout}
	for _, option := range options {
		option(&settings)
	}
	preventCaching()
	c := &Cluster{t: t, ctx: ctx, timeout: settings.timeout}
	var err error
	if c.process, err = startProcess(ctx, settings.arguments(system, t.Name()), &c.ready); err != nil {
		t.Fatalf("seatrial: cannot start %s: %v", system, err)
	}
	c.logOutput()
	announceOnce(c.ready.Notices)
	cancelNotice := announceBeforeTimeout(t, settings.values["--out"])
	t.Cleanup(func() {
		t.Helper()
		defer cancelNotice()
		c.finish()
	})
	return c
}

func (c config) arguments(system, test string) []string {
	if test == "" {
		test = "test"
	}
	arguments := []string{"--system=" + system, "--test=" + test, "--control=127.0.0.1:0", "--control-token="}
	for flag, value := range c.values {
		arguments = append(arguments, flag+"="+value)
	}
	for name, value := range c.options {
		arguments = append(arguments, "--option="+name+"="+value)
	}
	if !c.noInstall {
		arguments = append(arguments, "--install")
	}
	slices.Sort(arguments)
	return append(arguments, c.flags...)
}

var announced sync.Map

// announceOnce prints each notice once for all tests. It avoids t.Log, whose text is hidden if the test passes.
func announceOnce(notices []string) {
	for _, notice := range notices {
		if _, repeated := announced.LoadOrStore(notice, true); !repeated {
			fmt.Fprintf(os.Stderr, "seatrial: warning: %s\n", notice)
		}
	}
}

// announceBeforeTimeout prints where the logs will be, because `go test` runs no cleanup after its timeout.
func announceBeforeTimeout(t testing.TB, out string) (cancel func() bool) {
	if test, ok := t.(*testing.T); ok {
		if deadline, ok := test.Deadline(); ok {
			return time.AfterFunc(time.Until(deadline)-200*time.Millisecond, func() {
				fmt.Fprintf(os.Stderr, "seatrial: if %s times out, its logs and report will be in %s\n", t.Name(), out)
			}).Stop
		}
	}
	return func() bool { return false }
}

// A Verdict is the result of checking a run.
type Verdict struct {
	Validity     string   `json:"validity"` // VALID, INVALID or UNKNOWN
	Summary      string   `json:"summary"`  // the checks that did not pass
	Warnings     []string `json:"warnings"`
	RunDirectory string   `json:"run_directory"` // It has the nodes' logs, and exists unless the run is valid.
	Report       string   `json:"report"`
}

// Valid reports whether every check was made and has passed.
func (v Verdict) Valid() bool { return v.Validity == "VALID" }

func (v Verdict) String() string {
	lines := []string{"the run is " + v.Validity}
	if v.Summary != "" {
		lines = append(lines, v.Summary)
	}
	if v.RunDirectory != "" {
		lines = append(lines, "logs: "+v.RunDirectory+"/nodes")
	}
	if v.Report != "" {
		lines = append(lines, "report: "+v.Report)
	}
	return strings.Join(lines, "\n")
}

// Verify heals all faults, stops all traffic and checks the run so far, as the end of the test does.
func (c *Cluster) Verify() {
	c.t.Helper()
	verdict, err := c.TryVerify(c.ctx)
	c.must(err)
	if !verdict.Valid() {
		c.t.Fatalf("seatrial: %v", verdict)
	}
}

// TryVerify is like [Cluster.Verify], but returns the verdict. If that is not valid, the end of the test does not
// check the run again, so a test can assert that a known bug is found.
func (c *Cluster) TryVerify(ctx context.Context) (Verdict, error) {
	verdict, err := c.verify(ctx, "")
	c.failed.Store(err == nil && !verdict.Valid())
	return verdict, err
}

func (c *Cluster) verify(ctx context.Context, failure string) (verdict Verdict, err error) {
	const steps = 10 // Each has the time limit.
	body := object{"failure": failure, timeoutField: c.timeout.Seconds()}
	err = c.send(ctx, steps*c.timeout, http.MethodPost, "/verify", body, &verdict)
	return verdict, err
}

func (c *Cluster) finish() {
	c.t.Helper()
	failure := ""
	if isPanicking() {
		failure = c.t.Name() + " panicked"
	} else if c.t.Failed() {
		failure = c.t.Name() + " failed"
	}
	if !c.failed.Load() {
		verdict, err := c.verify(context.Background(), failure)
		for _, warning := range verdict.Warnings {
			c.t.Logf("seatrial: warning: %s", warning)
		}
		if err != nil {
			c.t.Errorf("seatrial: the run could not be checked: %v", err)
		} else if !verdict.Valid() {
			c.t.Errorf("seatrial: %v", verdict)
		}
	}
	if err := c.process.stop(); err != nil {
		c.t.Errorf("seatrial: %v", err)
	}
	c.logOutput()
}

func (c *Cluster) logOutput() {
	c.t.Helper()
	if text := c.process.output.take(); text != "" {
		c.t.Log(text)
	}
}

// isPanicking reports whether a panic is unwinding this goroutine. A test counts as failed only after its cleanups.
func isPanicking() bool {
	callers := make([]uintptr, 128)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for more := true; more; {
		var frame runtime.Frame
		if frame, more = frames.Next(); frame.Function == "runtime.gopanic" {
			return true
		}
	}
	return false
}

// ControlURL returns the address of the control API, which also serves a live page of the cluster.
func (c *Cluster) ControlURL() string { return c.ready.Control }

// Variables returns the connection strings that the system declares, such as DATABASE_URL.
func (c *Cluster) Variables() map[string]string { return maps.Clone(c.ready.Variables) }
