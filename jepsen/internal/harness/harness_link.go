package harness

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// retransmit is TCP's initial retransmission timeout, by which a lost segment is delayed.
const retransmit = 200 * time.Millisecond

// link is the one-way path from one node to another.
type link struct {
	mu            sync.Mutex
	open          chan struct{} // guarded by mu; closed unless the link is cut
	delay, jitter time.Duration // guarded by mu
	loss          float64       // guarded by mu
}

func newLink() *link {
	l := &link{open: make(chan struct{})}
	close(l.open)
	return l
}

func (l *link) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isOpen() {
		l.open = make(chan struct{})
	}
}

func (l *link) mend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isOpen() {
		close(l.open)
	}
}

// isOpen requires that mu is held.
func (l *link) isOpen() bool {
	return syncutil.IsClosed(l.open)
}

func (l *link) shape(delay, jitter time.Duration, loss float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.delay, l.jitter, l.loss = delay, jitter, loss
}

// wait blocks while the link is cut. It returns false if ctx is done first.
func (l *link) wait(ctx context.Context) bool {
	for {
		l.mu.Lock()
		open := l.open
		l.mu.Unlock()
		select {
		case <-open:
		case <-ctx.Done():
			return false
		}
		l.mu.Lock()
		same := l.open == open
		l.mu.Unlock()
		if same {
			return true
		}
	}
}

// packetDelay draws the delay of a packet, and whether it is lost.
func (l *link) packetDelay() (lag time.Duration, lost bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lag(), !l.isOpen() || rand.Float64() < l.loss
}

// segmentDelay draws the delay of a stream segment, including retransmissions.
func (l *link) segmentDelay() (lag time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lag = l.lag()
	for again := retransmit; rand.Float64() < l.loss; again *= 2 {
		lag += again
	}
	return lag
}

func (l *link) lag() time.Duration {
	lag := l.delay
	if l.jitter > 0 {
		lag += time.Duration((2*rand.Float64() - 1) * float64(l.jitter))
	}
	return max(0, lag)
}

// segment is a part of a stream in flight.
type segment struct {
	data []byte
	due  time.Time
	end  error // set instead of data when the stream has ended
}

// relay copies one direction of a stream, in order, until it ends. Data held up by a cut is
// delivered when the link is mended, as TCP's retransmissions would be.
func relay(ctx context.Context, from, to *net.TCPConn, there, back *link) {
	queue := make(chan segment, 64)
	go func() {
		defer close(queue)
		for {
			buf := make([]byte, 16<<10)
			n, err := from.Read(buf)
			due := time.Now().Add(there.segmentDelay())
			if n > 0 {
				queue <- segment{data: buf[:n], due: due}
			}
			if err != nil {
				queue <- segment{end: err, due: due}
				return
			}
		}
	}()
	defer func() {
		for range queue { // unblock the reader
		}
	}()
	for seg := range queue {
		if !sleep(ctx, time.Until(seg.due)) || !there.wait(ctx) {
			reset(from)
			return
		}
		switch {
		case errors.Is(seg.end, io.EOF):
			_ = to.CloseWrite()
			return
		case seg.end != nil:
			reset(to)
			return
		}
		if _, err := to.Write(seg.data); err != nil {
			back.wait(ctx) // the reset has to cross the reverse link
			reset(from)
			return
		}
	}
}

// reset closes a connection with RST, as the death of a process does.
func reset(c *net.TCPConn) {
	_ = c.SetLinger(0)
	c.Close()
}
