// A one-node store with a gofail failpoint and an Antithesis assertion. It has two bugs: it rewrites its file in place,
// and it acknowledges a write that it could not save.
//
//	store FILE ADDRESS
package main

import (
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
	"sync"

	"github.com/antithesishq/antithesis-sdk-go/assert"
	gofail "go.etcd.io/gofail/runtime"
)

var (
	afterTruncate = gofail.NewFailpoint("afterTruncate") // `gofail enable` generates such code from a comment.
	values        = map[string]string{}
	mutex         sync.Mutex
)

func save() error {
	file, err := os.Create(os.Args[1])
	if err != nil {
		return err
	}
	defer file.Close()
	afterTruncate.Acquire()
	return json.NewEncoder(file).Encode(values)
}

func get(response http.ResponseWriter, request *http.Request) {
	mutex.Lock()
	defer mutex.Unlock()
	value, exists := values[request.PathValue("key")]
	if !exists {
		response.WriteHeader(http.StatusNotFound)
	}
	io.WriteString(response, value)
}

func put(response http.ResponseWriter, request *http.Request) {
	value, err := io.ReadAll(request.Body)
	if err != nil {
		response.WriteHeader(http.StatusBadRequest)
		return
	}
	mutex.Lock()
	defer mutex.Unlock()
	values[request.PathValue("key")] = string(value)
	saved := make(chan error)
	go func() { saved <- save() }() // net/http would recover from a panic in the handler's own goroutine.
	err = <-saved
	assert.Always(err == nil, "acknowledged writes are saved", nil)
}

func main() {
	if content, err := os.ReadFile(os.Args[1]); err == nil {
		json.Unmarshal(content, &values)
	}
	http.HandleFunc("GET /api/v1/kv/{key}", get)
	http.HandleFunc("PUT /api/v1/kv/{key}", put)
	log.Fatal(http.ListenAndServe(os.Args[2], nil))
}
