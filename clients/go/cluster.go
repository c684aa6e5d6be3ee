package seatrial

import (
	"context"
	"errors"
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

// A Cluster is a running cluster, as one test uses it. Its Try methods are safe for concurrent use.
type Cluster struct {
	*instance
	t         testing.TB
	ctx       context.Context
	testEnded atomic.Bool
	faults    sync.Map // Its keys are the faults that the test has injected.
}

// An instance is the part of a cluster that all of its tests share.
type instance struct {
	name     string // of the test or the package that has started it
	out      string
	timeout  time.Duration
	process  *process
	reported atomic.Bool // whether a test has received a verdict other than VALID
	stopped  atomic.Bool
	// hasOwnClient says whether a test has asked for an address, and so may have sent requests of its own.
	hasOwnClient atomic.Bool
	ready        struct {
		Control string
		Nodes   []struct {
			Node Node
			HTTP string
		}
		Ports     map[Node]map[string]string
		Variables map[string]string
		Notices   []string
		Traits    Traits
	}
	mutex   sync.Mutex // for the fields below
	places  map[Node]place
	removed []Node
}

// A place holds the addresses of a node.
type place struct {
	HTTP  string
	Ports map[string]string
}

// Start starts a cluster, and returns when its nodes are ready and, if they have a status, have elected a leader. The
// system is the path of a system file, or a name from `seatrial list systems`.
//
// The cluster is checked and stopped when the test ends. To use it in subtests, see [Cluster.For]. To use one cluster
// in several tests, see [Shared].
func Start(t testing.TB, system string, options ...StartOption) *Cluster {
	t.Helper()
	return StartContext(context.Background(), t, system, options...)
}

// StartContext is like [Start], but the start and the methods without a context of their own fail once ctx is done.
// The final check does not depend on ctx.
func StartContext(ctx context.Context, t testing.TB, system string, options ...StartOption) *Cluster {
	t.Helper()
	if test, ok := t.(*testing.T); ok && test.Name() == "" {
		exitOnMisuse("Start needs the testing.T of a running test, or nothing would check the cluster")
	}
	preventCaching()
	cluster, err := startInstance(ctx, system, t.Name(), options)
	if err != nil {
		t.Fatalf("seatrial: %v", err)
	}
	if text := cluster.process.output.take(); text != "" {
		t.Log(text)
	}
	c := &Cluster{instance: cluster, t: t, ctx: ctx}
	cancelNotice := announceBeforeTimeout(t, cluster.out)
	t.Cleanup(func() {
		t.Helper()
		defer cancelNotice()
		defer c.testEnded.Store(true)
		var notes []string
		err := cluster.finish(failureOf(t), func(text string) { notes = append(notes, text) })
		if err != nil {
			t.Errorf("seatrial: %v", err)
		}
		for _, note := range notes {
			t.Log(note)
		}
	})
	return c
}

func startInstance(ctx context.Context, system, name string, options []StartOption) (*instance, error) {
	settings := config{values: map[string]string{"--out": "runs"}, options: map[string]string{}, timeout: DefaultTimeout}
	for _, option := range options {
		option(&settings)
	}
	c := &instance{name: name, out: settings.values["--out"], timeout: settings.timeout, places: map[Node]place{}}
	var err error
	if c.process, err = startProcess(ctx, settings.arguments(system, name), &c.ready); err != nil {
		return nil, fmt.Errorf("cannot start %s: %w", system, err)
	}
	for _, described := range c.ready.Nodes {
		c.places[described.Node] = place{described.HTTP, c.ready.Ports[described.Node]}
	}
	announceOnce(c.ready.Notices)
	return c, nil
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

func (v Verdict) String() string { return v.describe("the run is "+v.Validity, v.Summary) }

// describe returns these lines, followed by the paths of the logs and the report.
func (v Verdict) describe(lines ...string) string {
	if v.RunDirectory != "" {
		lines = append(lines, "logs: "+v.RunDirectory+"/nodes")
	}
	if v.Report != "" {
		lines = append(lines, "report: "+v.Report)
	}
	return strings.Join(slices.DeleteFunc(lines, func(line string) bool { return line == "" }), "\n")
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
	checked, err := c.verify(ctx, "")
	c.reported.Store(err == nil && !checked.Valid())
	return checked.Verdict, err
}

// A check is the response to a request for a verdict.
type check struct {
	Verdict
	Findings string // the summary without the test's own failure
	Notices  []string
}

func (c *instance) verify(ctx context.Context, failure string) (checked check, err error) {
	const steps = 10 // Each has the time limit.
	body := object{"failure": failure, "blames_system": false, timeoutField: c.timeout.Seconds()}
	body["own_client"] = c.hasOwnClient.Load()
	body["shows_notices"] = true
	err = c.send(ctx, steps*c.timeout, http.MethodPost, "/verify", body, &checked)
	announceOnce(checked.Notices)
	return checked, err
}

// finish makes the final check and stops the cluster. If a test has already failed, failure says so.
func (c *instance) finish(failure string, log func(string)) error {
	var checkError error
	if !c.reported.Load() {
		checkError = c.checkAtEnd(failure, log)
	}
	c.stopped.Store(true)
	stopError := c.process.stop()
	if text := c.process.output.take(); text != "" {
		log(text)
	}
	return errors.Join(checkError, stopError)
}

func (c *instance) checkAtEnd(failure string, log func(string)) error {
	checked, err := c.verify(context.Background(), failure)
	if err != nil {
		return fmt.Errorf("the run could not be checked: %w", err)
	}
	for _, warning := range checked.Warnings {
		log("seatrial: warning: " + warning)
	}
	switch {
	case failure != "" && checked.Findings != "":
		log(checked.describe("seatrial: "+failure+", and the records of its cluster also show this:", checked.Findings))
	case failure != "":
		log(checked.describe("seatrial: " + failure + " with the error above, so the final reads were not made"))
	case !checked.Valid():
		return errors.New(checked.String())
	}
	return nil
}

// failureOf describes how a test has failed, or returns "". Only a cleanup of that test may call it.
func failureOf(t testing.TB) string {
	if isPanicking() {
		return t.Name() + " panicked"
	}
	if t.Failed() {
		return t.Name() + " failed"
	}
	return ""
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
func (c *Cluster) Variables() map[string]string {
	c.hasOwnClient.Store(true)
	return maps.Clone(c.ready.Variables)
}
