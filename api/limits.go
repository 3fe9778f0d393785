package api

import (
	"sync/atomic"

	"github.com/miwnode/miwnode/fsm"
)

const (
	defaultMaxConnections = 4096
	// minConnections leaves room for one request of each kind.
	minConnections = 4
)

// WithMaxConnections sets the connection limit: 4096 by default, at least 4, and
// at most an eighth of the process's limit on open files. Event streams may take
// a quarter of it and waiting acquires half, so that keep-alives always get
// through; further ones are refused as overloaded. Watches of sessions may take half
// too. A [Server] also holds each of its listeners to that many connections, and
// ends watches when others need the room. Zero selects the default.
func WithMaxConnections(n int) Option {
	return func(h *handler) { h.maxConnections = n }
}

// connectionLimit is the limit of one listener. A Server has two, and the cluster
// port may take half of the file descriptors. That leaves a quarter for storage,
// workers and outgoing connections.
func connectionLimit(configured int, openFiles uint64) int {
	if configured <= 0 {
		configured = defaultMaxConnections
	}
	return max(minConnections, int(min(uint64(configured), openFiles/8)))
}

// requestLimit bounds the long-running requests of one kind.
type requestLimit struct {
	kind  string
	limit int
	inUse atomic.Int64
}

func newRequestLimit(kind string, limit int) *requestLimit {
	return &requestLimit{kind: kind, limit: limit}
}

func (l *requestLimit) acquire() error {
	if l.inUse.Add(1) > int64(l.limit) {
		l.release()
		return fsm.Errorf(fsm.CodeOverloaded,
			"the limit of %d %s is reached: retry later, use another node, or raise --api-max-connections and ulimit -n", l.limit, l.kind)
	}
	return nil
}

func (l *requestLimit) release() { l.inUse.Add(-1) }
