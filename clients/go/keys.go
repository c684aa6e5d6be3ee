package seatrial

import (
	"context"
	"fmt"
	"net/http"
	"unicode/utf8"
)

// Put writes a key through the client that the system's file describes. It repeats the write until that is
// acknowledged. An attempt with an unknown outcome stays in the history, and may still take effect later.
//
// From its first Put or Delete, all operations on a key must be linearizable, and the key is read again at the end of
// the test. After a fault, it is also read before it is overwritten.
// If you also change the key with your own client, call [Cluster.Unchecked].
func (c *Cluster) Put(key, value string, options ...KeyOption) {
	c.t.Helper()
	c.must(c.TryPut(c.ctx, key, value, options...))
}

// Get reads a key, and reports whether it exists.
func (c *Cluster) Get(key string, options ...KeyOption) (value string, ok bool) {
	c.t.Helper()
	value, ok, err := c.TryGet(c.ctx, key, options...)
	c.must(err)
	return value, ok
}

// Delete deletes a key.
func (c *Cluster) Delete(key string, options ...KeyOption) {
	c.t.Helper()
	c.must(c.TryDelete(c.ctx, key, options...))
}

// TryPut is like [Cluster.Put], but returns an error. See [Error.Definite] for whether the write may take effect.
func (c *Cluster) TryPut(ctx context.Context, key, value string, options ...KeyOption) error {
	return c.operate(ctx, "/kv/put", object{"key": key, "value": value}, options, nil)
}

// TryGet is like [Cluster.Get], but returns an error.
func (c *Cluster) TryGet(ctx context.Context, key string, options ...KeyOption) (value string, ok bool, err error) {
	var result struct{ Value *string }
	if err := c.operate(ctx, "/kv/get", object{"key": key}, options, &result); err != nil || result.Value == nil {
		return "", false, err
	}
	return *result.Value, true, nil
}

// TryDelete is like [Cluster.Delete], but returns an error.
func (c *Cluster) TryDelete(ctx context.Context, key string, options ...KeyOption) error {
	return c.operate(ctx, "/kv/delete", object{"key": key}, options, nil)
}

// Unchecked excludes keys or topics from the checks, because the test also changes them with its own client. In a
// pattern, * stands for any text.
func (c *Cluster) Unchecked(patterns ...string) {
	c.t.Helper()
	c.request(http.MethodPost, "/kv/unchecked", object{"keys": append([]string{}, patterns...)}, nil)
}

func (c *Cluster) operate(ctx context.Context, path string, body object, options []KeyOption, result any) error {
	for field, value := range body {
		if text, ok := value.(string); ok && !utf8.ValidString(text) { // JSON would replace the invalid bytes.
			return fmt.Errorf("the %s %q is not valid UTF-8", field, text)
		}
	}
	for _, option := range options {
		option.applyToKey(body)
	}
	return c.wait(ctx, path, body, result)
}
