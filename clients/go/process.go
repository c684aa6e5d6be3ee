package seatrial

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"
)

const (
	apiVersion   = 2                // the oldest version of the control API that has all routes of this package
	startTimeout = 35 * time.Minute // It exceeds the limits that `seatrial up` puts on a build and on a start.
	stopTimeout  = time.Minute
	helloTimeout = 5 * time.Minute
	linesKept    = 100
	installHint  = "install the Seatrial that this copy came from, or a later one, with `pip install .` in its checkout, or with `pip install` and its " +
		"wheel; then put `seatrial` on the PATH, or set SEATRIAL_BIN to its path"
)

// output collects the lines that `seatrial up` prints.
type output struct {
	objects chan []byte   // the first line of JSON that is a ready line or an error
	ended   chan struct{} // closed at the end of the stream
	mutex   sync.Mutex
	lines   []string
}

func readOutput(stream io.Reader) *output {
	o := &output{objects: make(chan []byte, 1), ended: make(chan struct{})}
	go func() {
		defer close(o.ended)
		reader, found := bufio.NewReader(stream), false
		for {
			line, err := reader.ReadBytes('\n')
			var kind struct{ API, Fix any }
			if !found && json.Unmarshal(line, &kind) == nil && (kind.API != nil || kind.Fix != nil) {
				found = true
				o.objects <- line
			} else if len(line) > 0 {
				o.mutex.Lock()
				o.lines = append(o.lines[max(0, len(o.lines)-linesKept):], string(line))
				o.mutex.Unlock()
			}
			if err != nil {
				return
			}
		}
	}()
	return o
}

// take returns the lines since the last call.
func (o *output) take() string {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	text := strings.TrimSpace(strings.Join(o.lines, ""))
	o.lines = nil
	return text
}

// ready waits for the ready line and decodes it. The error includes everything else that was printed.
func (o *output) ready(ctx context.Context, into any) error {
	var line []byte
	select {
	case line = <-o.objects:
	case <-o.ended:
		select {
		case line = <-o.objects:
		default:
			return fmt.Errorf("`seatrial up` has ended:\n%s", o.take())
		}
	case <-ctx.Done():
		return fmt.Errorf("`seatrial up` is not ready (%w); its output so far:\n%s", ctx.Err(), o.take())
	}
	var head struct {
		API     int
		Message string
	}
	if err := json.Unmarshal(line, &head); err != nil {
		return err
	}
	if head.Message != "" {
		if printed := o.take(); printed != "" { // It includes the message.
			return errors.New(printed)
		}
		return errors.New(head.Message)
	}
	if head.API < apiVersion {
		return fmt.Errorf("its control API has version %d, and this package requires %d", head.API, apiVersion)
	}
	return json.Unmarshal(line, into)
}

// A launcher is a process of `seatrial up --on-demand`. All tests share it, and it ends with their process.
type launcher struct {
	socket string
	stdin  io.Closer // The reference keeps the pipe open.
	output *output
}

var launchers = struct {
	sync.Mutex
	byProgram map[string]*launcher
}{byProgram: map[string]*launcher{}}

func sharedLauncher(ctx context.Context) (*launcher, error) {
	name := os.Getenv("SEATRIAL_BIN")
	if name == "" {
		name = "seatrial"
	}
	program, err := exec.LookPath(name)
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, installHint)
	}
	launchers.Lock()
	defer launchers.Unlock()
	if l := launchers.byProgram[program]; l != nil {
		select {
		case <-l.output.ended:
		default:
			return l, nil
		}
	}
	l, err := startLauncher(ctx, program)
	if err != nil {
		if ctx.Err() == nil {
			err = fmt.Errorf("%s is too old or cannot run: %w\n%s", program, err, installHint)
		}
		return nil, err
	}
	launchers.byProgram[program] = l
	return l, nil
}

func startLauncher(ctx context.Context, program string) (*launcher, error) {
	// The process must not inherit the test's output, because `go test` waits until all writers have closed that.
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	command := exec.Command(program, "up", "--on-demand")
	command.Stdout, command.Stderr = writer, writer
	stdin, err := command.StdinPipe()
	if err == nil {
		err = command.Start()
	}
	writer.Close()
	if err != nil {
		reader.Close()
		return nil, err
	}
	l := &launcher{stdin: stdin, output: readOutput(reader)}
	go func() {
		<-l.output.ended
		reader.Close()
		command.Wait()
	}()
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	var hello struct{ Socket string }
	if err := l.output.ready(ctx, &hello); err != nil {
		stdin.Close()
		return nil, err
	}
	l.socket = "@" + hello.Socket
	return l, nil
}

// A process is the `seatrial up` of one cluster. It stops when its connection is closed.
type process struct {
	connection *net.UnixConn
	output     *output
}

func startProcess(ctx context.Context, arguments []string, ready any) (*process, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	l, err := sharedLauncher(ctx)
	if err != nil {
		return nil, err
	}
	directory, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	environment := map[string]string{}
	for _, entry := range os.Environ() {
		if name, value, _ := strings.Cut(entry, "="); name != "" {
			environment[name] = value
		}
	}
	connection, err := net.DialUnix("unix", nil, &net.UnixAddr{Net: "unix", Name: l.socket})
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, l.output.take())
	}
	p := &process{connection, readOutput(connection)}
	err = json.NewEncoder(connection).Encode(object{"arguments": arguments, "directory": directory, "environment": environment})
	if err == nil {
		err = p.output.ready(ctx, ready)
	}
	if err != nil {
		return nil, errors.Join(err, p.stop())
	}
	return p, nil
}

// stop returns when the cluster's processes and temporary files are gone.
func (p *process) stop() error {
	defer p.connection.Close()
	p.connection.CloseWrite() // It fails only if the process has already ended.
	select {
	case <-p.output.ended:
		return nil
	case <-time.After(stopTimeout):
		return fmt.Errorf("`seatrial up` did not stop within %v; its last output:\n%s", stopTimeout, p.output.take())
	}
}

// preventCaching keeps `go test` from reusing a result, because it cannot know that the system has been rebuilt.
//
// It does not reuse a result if a file that the test examined has changed, but considers only paths that begin with
// the module's directory. /proc/self differs for each run.
func preventCaching() {
	if directory, err := os.Getwd(); err == nil {
		os.Stat(directory + strings.Repeat("/..", 128) + "/proc/self")
	}
}
