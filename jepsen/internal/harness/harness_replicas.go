package harness

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strconv"
	"sync"
	"time"
)

// statePaths are the API routes that together show the visible state of a replica.
var statePaths = []string{"/v1/leases", "/v1/instances", "/v1/groups/g", "/v1/jobs", "/v1/history"}

// replicaDigest is the hash of a replica at one revision.
type replicaDigest struct {
	revision uint64
	hash     string
}

// readReplica hashes a node's replica. ok is false if the replica changed during the reads or
// the node did not respond.
func readReplica(ctx context.Context, e *HTTPEndpoint) (d replicaDigest, ok bool) {
	h := sha256.New()
	for _, path := range statePaths {
		rctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		raw, err := e.Get(rctx, path, nil)
		cancel()
		if err != nil {
			return d, false
		}
		var body map[string]any
		dec := json.NewDecoder(bytes.NewReader(raw))
		dec.UseNumber()
		if dec.Decode(&body) != nil {
			return d, false
		}
		revision, _ := strconv.ParseUint(fmt.Sprint(body["revision"]), 10, 64)
		if d.revision != 0 && revision != d.revision {
			return d, false
		}
		d.revision = revision
		delete(body, "age")                 // differs between replicas
		_ = json.NewEncoder(h).Encode(body) // writing to a hash cannot fail
	}
	d.hash = fmt.Sprintf("%x", h.Sum(nil)[:8])
	return d, true
}

// SampleCopies reads the replicas of all nodes concurrently and records those that did not
// change meanwhile. It reports whether all nodes were at the same revision.
func (p *Processes) SampleCopies(ctx context.Context) (together bool) {
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex
		seen = map[uint64]int{}
	)
	for _, n := range p.names {
		if !p.Up(n) {
			continue
		}
		wg.Go(func() {
			d, ok := readReplica(ctx, p.API(n))
			if !ok {
				return
			}
			p.r.Sample(n, d.revision, d.hash)
			mu.Lock()
			seen[d.revision]++
			mu.Unlock()
		})
	}
	wg.Wait()
	for _, n := range seen {
		if n == len(p.present()) {
			return true
		}
	}
	return false
}
