// Registers on hashicorp/raft: GET and PUT /api/v1/kv/KEY, on every node. Followers forward requests to the leader.
//
//	hashicorp-raft -node 1 -peers 1=127.0.0.1:7001,2=… -forward 1=127.0.0.1:7101,2=… -http 127.0.0.1:8001 -data DIR
package main

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

const timeout = 2 * time.Second

var optimisticWrites = flag.Bool("optimistic-writes", false, "a deliberate bug: acknowledge a write that is not committed after 200 ms")

// addresses holds the address at which this node reaches each node, including itself.
type addresses map[raft.ServerID]raft.ServerAddress

func (a addresses) String() string { return fmt.Sprint(map[raft.ServerID]raft.ServerAddress(a)) }

func (a addresses) Set(text string) error {
	for _, one := range strings.Split(text, ",") {
		id, address, _ := strings.Cut(one, "=")
		a[raft.ServerID(id)] = raft.ServerAddress(address)
	}
	return nil
}

func (a addresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) { return a[id], nil }

// write is a log entry. Version is the version that the key must have: 0 if it must not exist, and nil for any.
type write struct {
	Key, Value string
	Version    *uint64
}

type register struct {
	Value   string
	Version uint64
}

type registers struct {
	sync.Mutex
	values map[string]register
	// The index of the last entry that changed a value. Raft.AppliedIndex also counts entries that are only queued.
	applied uint64
}

// Apply returns whether the value was written.
func (r *registers) Apply(entry *raft.Log) any {
	var asked write
	if err := json.Unmarshal(entry.Data, &asked); err != nil {
		return err
	}
	r.Lock()
	defer r.Unlock()
	if asked.Version != nil && *asked.Version != r.values[asked.Key].Version {
		return false
	}
	r.values[asked.Key] = register{asked.Value, entry.Index}
	r.applied = entry.Index
	return true
}

func (r *registers) appliedIndex() uint64 {
	r.Lock()
	defer r.Unlock()
	return r.applied
}

func (r *registers) get(key string) (register, bool) {
	r.Lock()
	defer r.Unlock()
	found, ok := r.values[key]
	return found, ok
}

type state []byte

func (r *registers) Snapshot() (raft.FSMSnapshot, error) {
	r.Lock()
	defer r.Unlock()
	data, err := json.Marshal(r.values)
	return state(data), err
}

func (s state) Persist(sink raft.SnapshotSink) error {
	if _, err := sink.Write(s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (s state) Release() {}

func (r *registers) Restore(snapshot io.ReadCloser) error {
	values := map[string]register{}
	if err := json.NewDecoder(snapshot).Decode(&values); err != nil {
		return err
	}
	r.Lock()
	defer r.Unlock()
	r.values, r.applied = values, 0
	for _, one := range values {
		r.applied = max(r.applied, one.Version)
	}
	return nil
}

type server struct {
	node      *raft.Raft
	registers *registers
	forward   addresses
}

func (s *server) status(w http.ResponseWriter, _ *http.Request) {
	_, leader := s.node.LeaderWithID()
	json.NewEncoder(w).Encode(map[string]any{"leader": leader, "term": s.node.CurrentTerm(), "applied": s.registers.appliedIndex()})
}

// digest returns a hash of this replica's registers.
func (s *server) digest(w http.ResponseWriter, _ *http.Request) {
	snapshot := check(s.registers.Snapshot())
	json.NewEncoder(w).Encode(fmt.Sprintf("%x", sha256.Sum256(snapshot.(state))))
}

// administer takes a snapshot, transfers the leadership to a node, or removes or adds a node.
func (s *server) administer(w http.ResponseWriter, r *http.Request) {
	id := raft.ServerID(r.PathValue("node"))
	address := raft.ServerAddress("node-" + id)
	var future raft.Future
	switch r.PathValue("operation") {
	case "snapshot":
		future = s.node.Snapshot()
	case "transfer":
		future = s.node.LeadershipTransferToServer(id, address)
	case "remove":
		future = s.node.RemoveServer(id, 0, timeout)
	case "add":
		future = s.node.AddVoter(id, address, 0, timeout)
	default:
		http.NotFound(w, r)
		return
	}
	if err := future.Error(); err != nil {
		refuse(w, err)
		return
	}
	json.NewEncoder(w).Encode(true)
}

func (s *server) serve(w http.ResponseWriter, r *http.Request) {
	if s.node.State() != raft.Leader {
		_, leader := s.node.LeaderWithID()
		if leader == "" || r.Header.Get("X-Forwarded-For") != "" {
			refuse(w, raft.ErrNotLeader)
			return
		}
		httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: string(s.forward[leader])}).ServeHTTP(w, r)
		return
	}
	if r.Method == http.MethodPut {
		s.put(w, r)
		return
	}
	// An isolated leader may not know that it was deposed. Committing an entry after the request proves that it leads.
	if err := s.node.Barrier(timeout).Error(); err != nil {
		refuse(w, err)
		return
	}
	found, ok := s.registers.get(r.PathValue("key"))
	if !ok {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("ETag", fmt.Sprintf(`"%d"`, found.Version))
	io.WriteString(w, found.Value)
}

func (s *server) put(w http.ResponseWriter, r *http.Request) {
	value, err := io.ReadAll(r.Body)
	if err != nil {
		return // the client is gone
	}
	asked := write{Key: r.PathValue("key"), Value: string(value)}
	if match := r.Header.Get("If-Match"); match != "" || r.Header.Get("If-None-Match") != "" {
		asked.Version = new(uint64)
		fmt.Sscanf(match, `"%d"`, asked.Version)
	}
	entry, _ := json.Marshal(asked)
	applied := s.node.Apply(entry, timeout)
	if *optimisticWrites && isSlow(applied) {
		return
	}
	if err := applied.Error(); err != nil {
		refuse(w, err)
	} else if applied.Response() != true {
		w.WriteHeader(http.StatusPreconditionFailed)
	}
}

func isSlow(future raft.Future) bool {
	done := make(chan error, 1)
	go func() { done <- future.Error() }()
	select {
	case <-done:
		return false
	case <-time.After(200 * time.Millisecond):
		return true
	}
}

// refuse sends an error that says whether the write definitely failed, which is so if it never entered the log.
func refuse(w http.ResponseWriter, err error) {
	never := errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrEnqueueTimeout)
	w.WriteHeader(http.StatusServiceUnavailable)
	json.NewEncoder(w).Encode(map[string]any{"error": err.Error(), "definite": never})
}

func check[T any](made T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return made
}

func main() {
	id := flag.String("node", "1", "the id of this node")
	peers, forward := addresses{}, addresses{}
	flag.Var(peers, "peers", "the Raft address of each node")
	flag.Var(forward, "forward", "the address of each node to which followers forward requests")
	clients := flag.String("http", "127.0.0.1:8000", "the listen address for clients")
	directory := flag.String("data", ".", "the directory of the log and the snapshots")
	sync := flag.Bool("sync", true, "fsync the log before acknowledging a write")
	election := flag.Duration("election-timeout", time.Second, "the time without a heartbeat after which a follower starts an election")
	threshold := flag.Uint64("snapshot-threshold", 1000, "the number of new log entries that causes a snapshot")
	trailing := flag.Uint64("trailing-logs", 500, "the number of log entries to keep after a snapshot")
	join := flag.Bool("join", false, "wait to be added to a running cluster instead of bootstrapping one")
	version := flag.Bool("version", false, "print the version of hashicorp/raft")
	flag.Parse()
	if build, ok := debug.ReadBuildInfo(); ok && *version {
		for _, module := range build.Deps {
			if module.Path == "github.com/hashicorp/raft" {
				fmt.Println(module.Version)
			}
		}
		return
	}

	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(*id)
	config.LogLevel = "INFO"
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = *election, *election, *election/2
	config.SnapshotInterval, config.SnapshotThreshold, config.TrailingLogs = time.Second, *threshold, *trailing

	bolt := bbolt.Options{NoSync: !*sync, NoFreelistSync: true}
	store := check(boltdb.New(boltdb.Options{Path: filepath.Join(*directory, "raft.db"), BoltOptions: &bolt, NoSync: !*sync}))
	snapshots := check(raft.NewFileSnapshotStore(*directory, 2, os.Stderr))
	transport := check(raft.NewTCPTransportWithConfig(string(peers[config.LocalID]), nil,
		&raft.NetworkTransportConfig{ServerAddressProvider: peers, MaxPool: 3, Timeout: timeout}))
	machine := &registers{values: map[string]register{}}
	if !*join && !check(raft.HasExistingState(store, store, snapshots)) {
		var members []raft.Server
		for _, peer := range slices.Sorted(maps.Keys(peers)) {
			members = append(members, raft.Server{ID: peer, Address: raft.ServerAddress("node-" + string(peer))})
		}
		first := raft.Configuration{Servers: members}
		if err := raft.BootstrapCluster(config, store, store, snapshots, transport, first); err != nil {
			log.Fatal(err)
		}
	}
	here := &server{check(raft.NewRaft(config, machine, store, store, snapshots, transport)), machine, forward}

	http.HandleFunc("/status", here.status)
	http.HandleFunc("/digest", here.digest)
	http.HandleFunc("POST /admin/{operation}/{node}", here.administer)
	http.HandleFunc("/api/v1/kv/{key}", here.serve)
	go func() { log.Fatal(http.ListenAndServe(string(forward[config.LocalID]), nil)) }()
	log.Fatal(http.ListenAndServe(*clients, nil))
}
