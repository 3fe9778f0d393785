package transport

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// layer passes the streams of one kind to raft or memberlist. A new layer replaces the
// previous one, so that either can be restarted.
type layer struct {
	t        *Transport
	kind     Kind
	accepted chan net.Conn
	done     chan struct{}
	once     sync.Once
}

// newLayer creates the layer that receives all new streams of its kind.
func (t *Transport) newLayer(kind Kind) *layer {
	l := &layer{t: t, kind: kind, accepted: make(chan net.Conn), done: make(chan struct{})}
	t.streams.mu.Lock()
	closed := t.streams.closed
	old := t.streams.layers[kind]
	if !closed {
		t.streams.layers[kind] = l
	}
	t.streams.mu.Unlock()
	if old != nil {
		old.close()
	}
	if closed {
		l.shut()
	}
	return l
}

// layerOf returns the current layer for kind, or nil.
func (t *Transport) layerOf(kind Kind) *layer {
	t.streams.mu.Lock()
	defer t.streams.mu.Unlock()
	return t.streams.layers[kind]
}

func (l *layer) isShut() bool { return syncutil.IsClosed(l.done) }

func (l *layer) shut() { l.once.Do(func() { close(l.done) }) }

// close closes the layer and every stream that it accepted or dialed. The Transport stays
// open.
func (l *layer) close() {
	l.shut()
	l.t.streams.mu.Lock()
	if l.t.streams.layers[l.kind] == l {
		delete(l.t.streams.layers, l.kind)
	}
	l.t.streams.mu.Unlock()
	l.t.closeStreams(func(s *stream) bool { return s.layer == l })
}

// offer passes on an accepted stream, or closes it if it is not received within limit.
func (l *layer) offer(s *stream, limit time.Duration) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case l.accepted <- s:
	case <-l.done:
		_ = s.Close()
	case <-timer.C:
		_ = s.Close()
	}
}

// dial opens a stream of the layer's kind.
func (l *layer) dial(ctx context.Context, addr, want string) (net.Conn, error) {
	s, err := l.t.dial(ctx, l.kind, addr, want, l)
	if err != nil {
		return nil, err
	}
	return s, nil
}
