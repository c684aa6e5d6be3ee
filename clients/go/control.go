package seatrial

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

// These errors classify an [Error]. Test for them with [errors.Is].
var (
	// ErrTimeout means that a wait has reached its time limit. The message has the last state of each node.
	ErrTimeout = errors.New("seatrial: timeout")
	// ErrUnavailable means that a request for a key did not succeed in time.
	ErrUnavailable = errors.New("seatrial: unavailable")
	// ErrRefused means that the system has rejected a request for good.
	ErrRefused = errors.New("seatrial: refused")
	// ErrNotSupported means that the system or the host lacks a feature.
	ErrNotSupported = errors.New("seatrial: not supported")
)

var errorsByCode = map[string]error{
	"timeout": ErrTimeout, "unavailable": ErrUnavailable, "refused": ErrRefused, "not-supported": ErrNotSupported,
}

// An Error is an error response of the control API.
type Error struct {
	Status  int    `json:"-"` // the HTTP status
	Message string `json:"error"`
	Code    string `json:"code"`
	// Definite reports that a failed write has had no effect. Otherwise the write may still take effect.
	Definite bool `json:"definite"`
}

func (e *Error) Error() string { return e.Message }

// Unwrap returns the error that classifies e, such as [ErrTimeout], or nil.
func (e *Error) Unwrap() error { return errorsByCode[e.Code] }

type object map[string]any

const (
	timeoutField = "timeout_s"
	// A response may take this much longer than its wait, because a node's start has a limit of its own.
	responseMargin = 5 * time.Minute
)

// TryRequest sends any request to the control API. It encodes body as JSON, and decodes the response into result.
// Both may be nil.
func (c *Cluster) TryRequest(ctx context.Context, method, path string, body, result any) error {
	return c.send(ctx, c.timeout, method, path, body, result)
}

func (c *instance) send(ctx context.Context, wait time.Duration, method, path string, body, result any) error {
	if c.stopped.Load() {
		return fmt.Errorf("the cluster has stopped with %s; %s", c.name, howToShare)
	}
	ctx, cancel := context.WithTimeout(ctx, wait+responseMargin)
	defer cancel()
	var encoded bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&encoded).Encode(body); err != nil {
			return err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, c.ready.Control+path, &encoded)
	if err != nil {
		return err
	}
	response, err := httpClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode >= 300 {
		failure := &Error{Status: response.StatusCode}
		if json.Unmarshal(text, failure) != nil {
			failure.Message = fmt.Sprintf("%s %s: %s: %s", method, path, response.Status, text)
		}
		return failure
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(text, result)
}

// httpClient uses no proxy. It reuses no connection, because the server may close an idle one during a request.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// wait sends a request that has a time limit.
func (c *Cluster) wait(ctx context.Context, path string, body object, result any) error {
	limit, ok := body[timeoutField].(time.Duration)
	if !ok {
		limit = c.timeout
	}
	if deadline, ok := ctx.Deadline(); ok { // End a little earlier, so that the error can say what was last seen.
		limit = max(min(limit, time.Until(deadline)*4/5), time.Millisecond)
	}
	body[timeoutField] = limit.Seconds()
	return c.send(ctx, limit, http.MethodPost, path, body, result)
}

func (c *instance) timeoutOf(limits []Limit) time.Duration {
	return limited(object{timeoutField: c.timeout}, limits)[timeoutField].(time.Duration)
}

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err == nil {
		return
	}
	if c.testEnded.Load() {
		exitOnMisuse(fmt.Sprintf("the cluster of %s was used after that test had ended", c.t.Name()))
	}
	c.t.Fatalf("seatrial: %v", err)
}

func (c *Cluster) request(method, path string, body, result any) {
	c.t.Helper()
	c.must(c.TryRequest(c.ctx, method, path, body, result))
}
