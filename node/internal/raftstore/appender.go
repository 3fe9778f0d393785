package raftstore

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/syncutil"
)

// asyncAppender writes a leader's entries while they go out to its followers, so
// that the two take their time side by side. Raft counts the leader's own copy
// as soon as StoreLogs returns. What keeps that true is the gate: a follower's
// acknowledgement reaches raft only once all that it covers is durable here,
// and with two voters or more nothing is committed without one. (Ongaro,
// Consensus, 10.2.1: a leader may write in parallel.)
//
// Nothing else sees the difference: every other use of the log and of term and
// vote first waits until what is queued is written. So an answer that a former
// leader gives to a new one, which has it save a new term, is true as well.
type asyncAppender struct {
	write func([]*raft.Log) error // appends to the log; its fault is final

	mu      sync.Mutex
	queue   []*raft.Log // in order, without a gap; from the oldest that is not durable
	running bool        // the goroutine that writes the queue
	closed  bool
	err     error
	changes syncutil.Broadcast // after each write, and when closed
}

// maxQueuedLogs bounds what a leader may hand out before its own disk has it.
// Its batcher keeps far fewer under way.
const maxQueuedLogs = 256

var errLogClosed = errors.New("raft log is closed")

// mayQueue says whether entries of a server in that state, under its latest
// configuration, may go out before they are durable here: some other voter must
// be needed to commit them.
func mayQueue(state raft.RaftState, servers []raft.Server, logs []*raft.Log) bool {
	for _, l := range logs {
		if l.Type == raft.LogConfiguration { // counts from when it is appended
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

// enqueue hands entries over to be written. It reports false when the queue is full.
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

// run writes until there is nothing left, everything that has gathered at once.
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

// get finds an entry that is queued.
func (a *asyncAppender) get(index uint64) (*raft.Log, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.queue) == 0 || index < a.queue[0].Index || index > a.queue[len(a.queue)-1].Index {
		return nil, false
	}
	return a.queue[index-a.queue[0].Index], true
}

// waitDurable returns nil once every entry up to index that was handed over is
// written, an error if it never will be or stopped closes first.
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
		case changed == nil: // look again once a change can't be missed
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

// drain waits until nothing is queued.
func (a *asyncAppender) drain() error { return a.waitDurable(^uint64(0), nil) }

// close drops what is queued, as a crash would: raft has heard of no
// acknowledgement that covers it. It waits for the write that is under way.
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
