package raftstore

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

func TestMayQueue(t *testing.T) {
	server := func(id string, s raft.ServerSuffrage) raft.Server {
		return raft.Server{ID: raft.ServerID(id), Suffrage: s}
	}
	alone := []raft.Server{server("a", raft.Voter)}
	learner := []raft.Server{server("a", raft.Voter), server("b", raft.Nonvoter)}
	two := []raft.Server{server("a", raft.Voter), server("b", raft.Voter)}
	entry, config := []*raft.Log{{Type: raft.LogCommand}}, []*raft.Log{{Type: raft.LogCommand}, {Type: raft.LogConfiguration}}
	for name, c := range map[string]struct {
		state   raft.RaftState
		servers []raft.Server
		logs    []*raft.Log
		want    bool
	}{
		"a leader of two":                 {raft.Leader, two, entry, true},
		"a follower must write first":     {raft.Follower, two, entry, false},
		"a candidate":                     {raft.Candidate, two, entry, false},
		"a sole voter commits by itself":  {raft.Leader, alone, entry, false},
		"a learner commits nothing":       {raft.Leader, learner, entry, false},
		"a configuration applies at once": {raft.Leader, two, config, false},
	} {
		if got := mayQueue(c.state, c.servers, c.logs); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestAsyncAppender(t *testing.T) {
	entries := func(from, to uint64) (logs []*raft.Log) {
		for i := from; i <= to; i++ {
			logs = append(logs, &raft.Log{Index: i})
		}
		return logs
	}
	type writer struct {
		*asyncAppender
		allow chan error
		wrote []int // number of entries in each write
	}
	start := func() *writer {
		w := &writer{asyncAppender: &asyncAppender{}, allow: make(chan error)}
		w.write = func(logs []*raft.Log) error {
			err := <-w.allow
			w.wrote = append(w.wrote, len(logs))
			return err
		}
		return w
	}
	run := func(name string, f func(t *testing.T, w *writer)) {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { f(t, start()) }) })
	}
	queue := func(t *testing.T, w *writer, from, to uint64) {
		t.Helper()
		if ok, err := w.enqueue(entries(from, to)); !ok || err != nil {
			t.Fatalf("not queued: %v", err)
		}
	}
	waits := func(w *writer, index uint64) chan error {
		done := make(chan error, 1)
		go func() { done <- w.waitDurable(index, nil) }()
		synctest.Wait()
		return done
	}

	run("an acknowledgement waits only for the entries it covers", func(t *testing.T, w *writer) {
		queue(t, w, 5, 6)
		synctest.Wait() // the first write is in flight
		queue(t, w, 7, 7)
		queue(t, w, 8, 8)
		four, six, eight := waits(w, 4), waits(w, 6), waits(w, 8)
		if len(four) != 1 || len(six) != 0 || len(eight) != 0 {
			t.Errorf("before any write: %d %d %d waiters released", len(four), len(six), len(eight))
		}
		w.allow <- nil
		synctest.Wait()
		if len(six) != 1 || len(eight) != 0 {
			t.Errorf("after the first write: %d %d waiters released", len(six), len(eight))
		}
		w.allow <- nil
		if err := <-eight; err != nil {
			t.Error(err)
		}
		if len(w.wrote) != 2 || w.wrote[1] != 2 {
			t.Errorf("writes of %v entries, want queued entries in one batch: [2 2]", w.wrote)
		}
	})
	run("queued entries can be read", func(t *testing.T, w *writer) {
		queue(t, w, 5, 6)
		if l, ok := w.get(6); !ok || l.Index != 6 {
			t.Errorf("entry 6: %v %v", l, ok)
		}
		if _, ok := w.get(7); ok {
			t.Error("found entry 7, which was never queued")
		}
		w.allow <- nil
		synctest.Wait()
		if _, ok := w.get(6); ok {
			t.Error("entry 6 is still queued")
		}
	})
	run("a write error fails waiters and later appends", func(t *testing.T, w *writer) {
		broken := errors.New("input/output error")
		queue(t, w, 1, 1)
		one := waits(w, 1)
		w.allow <- broken
		if err := <-one; !errors.Is(err, broken) {
			t.Errorf("durable: %v", err)
		}
		if _, err := w.enqueue(entries(2, 2)); !errors.Is(err, broken) {
			t.Errorf("enqueue: %v", err)
		}
	})
	run("stopping cancels the wait", func(t *testing.T, w *writer) {
		queue(t, w, 1, 1)
		stopped := make(chan struct{})
		close(stopped)
		if err := w.waitDurable(1, stopped); !errors.Is(err, raft.ErrTransportShutdown) {
			t.Errorf("durable: %v", err)
		}
		w.allow <- nil
	})
	run("close drops entries that are not being written", func(t *testing.T, w *writer) {
		queue(t, w, 1, 1)
		synctest.Wait()
		queue(t, w, 2, 2)
		closed := make(chan struct{})
		go func() { w.close(); close(closed) }()
		synctest.Wait()
		w.allow <- nil
		<-closed
		if err := w.waitDurable(2, nil); !errors.Is(err, errLogClosed) {
			t.Errorf("durable: %v", err)
		}
		if len(w.wrote) != 1 {
			t.Errorf("writes of %v entries, want [1]", w.wrote)
		}
	})
	run("a full queue rejects entries", func(t *testing.T, w *writer) {
		queue(t, w, 1, maxQueuedLogs)
		if ok, err := w.enqueue(entries(maxQueuedLogs+1, maxQueuedLogs+1)); ok || err != nil {
			t.Errorf("queued: %v, %v", ok, err)
		}
		w.allow <- nil
	})
}
