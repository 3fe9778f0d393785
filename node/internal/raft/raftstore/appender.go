package raftstore

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// asyncAppender writes a leader's entries to disk while raft sends them to the followers, so
// that the local write and replication overlap (Ongaro, "Consensus: Bridging Theory and
// Practice", section 10.2.1).
//
// Raft counts the leader's own copy toward the quorum as soon as StoreLogs returns, although
// a queued entry is not durable yet. This is safe because:
//
//  1. Entries are queued only if there are at least two voters (see mayQueue), so raft cannot
//     commit them without a follower's acknowledgement.
//  2. The transport passes an acknowledgement to raft only after every entry that it covers is
//     durable here (see Transport.append in package rafttransport). Pipelined replication
//     would bypass that wait and must stay disabled.
//
// Nothing else can observe the difference. GetLog serves queued entries from memory. Every
// other log operation of raft, and every write of the term or vote, first waits for the queue
// to drain. In particular, a deposed leader must save the new term before it responds to its
// successor, so that response describes only durable entries.
type asyncAppender struct {
	write func([]*raft.Log) error // appends durably; an error is permanent

	mu      sync.Mutex
	queue   []*raft.Log // consecutive entries, starting at the oldest that is not durable
	running bool        // the writing goroutine is running
	closed  bool
	err     error
	changes syncutil.Broadcast // signaled after each write and on close
}

// maxQueuedLogs limits how many entries a leader may replicate before they are durable
// locally. The proposal batcher keeps far fewer in flight.
const maxQueuedLogs = 256

var errLogClosed = errors.New("raft log is closed")

// mayQueue reports whether a server in the given state may replicate logs before they are
// durable locally. That requires that another voter is needed to commit them. servers is the
// latest configuration.
func mayQueue(state raft.RaftState, servers []raft.Server, logs []*raft.Log) bool {
	for _, l := range logs {
		if l.Type == raft.LogConfiguration { // takes effect as soon as it is appended
			return false
		}
	}
	voters := 0
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return state == raft.Leader && voters > 1
}

// enqueue queues entries for writing. It returns false if the queue is full.
func (a *asyncAppender) enqueue(logs []*raft.Log) (bool, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.err != nil:
		return false, a.err
	case a.closed:
		return false, errLogClosed
	case len(a.queue)+len(logs) > maxQueuedLogs:
		return false, nil
	}
	a.queue = append(a.queue, logs...)
	if !a.running {
		a.running = true
		go a.run()
	}
	return true, nil
}

// run writes until the queue is empty. Each write takes all queued entries.
func (a *asyncAppender) run() {
	for {
		a.mu.Lock()
		batch := a.queue
		if len(batch) == 0 || a.closed || a.err != nil {
			a.running = false
			a.mu.Unlock()
			a.changes.Send()
			return
		}
		a.mu.Unlock()
		err := a.write(batch)
		a.mu.Lock()
		if err != nil {
			a.err = err
		} else if a.queue = a.queue[len(batch):]; len(a.queue) == 0 {
			a.queue = nil
		}
		a.mu.Unlock()
		a.changes.Send()
	}
}

// get returns the entry at index if it is still queued.
func (a *asyncAppender) get(index uint64) (*raft.Log, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.queue) == 0 || index < a.queue[0].Index || index > a.queue[len(a.queue)-1].Index {
		return nil, false
	}
	return a.queue[index-a.queue[0].Index], true
}

// waitDurable returns nil once every enqueued entry up to index is durable. It returns an
// error if that can no longer happen, or if stopped is closed first.
func (a *asyncAppender) waitDurable(index uint64, stopped <-chan struct{}) error {
	var changed <-chan struct{}
	for {
		a.mu.Lock()
		queued := len(a.queue) > 0 && a.queue[0].Index <= index
		err := a.err
		if err == nil && a.closed {
			err = errLogClosed
		}
		a.mu.Unlock()
		switch {
		case !queued:
			return nil
		case err != nil:
			return err
		case changed == nil: // subscribe, then check again, so that no change is missed
			changed = a.changes.Wait()
			continue
		}
		select {
		case <-changed:
			changed = nil
		case <-stopped:
			return raft.ErrTransportShutdown
		}
	}
}

// drain waits until the queue is empty.
func (a *asyncAppender) drain() error { return a.waitDurable(^uint64(0), nil) }

// close waits for the write in flight and drops the rest of the queue, as a crash would. That
// is safe because raft has seen no acknowledgement for those entries.
func (a *asyncAppender) close() {
	a.mu.Lock()
	a.closed = true
	a.mu.Unlock()
	a.changes.Send()
	for {
		changed := a.changes.Wait()
		a.mu.Lock()
		running := a.running
		a.mu.Unlock()
		if !running {
			return
		}
		<-changed
	}
}
