package admin

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

// StreamEvent is one server-sent event.
type StreamEvent struct {
	ID   string // REVISION.POSITION
	Type string
	Data []byte // JSON: an Event, or a Resync for the type resync
}

// streamIdleTimeout is how long a stream may carry no data, not even a heartbeat, before it is
// considered broken.
const streamIdleTimeout = 3 * wire.Heartbeat

// maxEvent is the longest line of a stream.
const maxEvent = 1 << 20

// Events follows GET /v1/events, with the parameters since, type and key from query, and calls
// each for every event until it returns false or ctx is done. It resumes a broken stream after
// the last event, or with a resync event if the cluster was re-created or restored. If the node
// does not respond for retryFor, Events returns the *apiclient.UnreachableError.
func (c *Client) Events(ctx context.Context, query url.Values, retryFor time.Duration, each func(StreamEvent) bool) error {
	s := &subscription{c: c, query: query, each: each}
	broken := time.Time{}
	for {
		before := s.received
		done, err := s.read(ctx)
		if done || ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if _, refused := errors.AsType[*fsm.Error](err); refused && fsm.CodeOf(err) != fsm.CodeNotReady && fsm.CodeOf(err) != fsm.CodeClosing {
			return err
		}
		if s.received > before || broken.IsZero() {
			broken = time.Now()
		}
		if time.Since(broken) > retryFor {
			return err
		}
		if err := syncutil.Sleep(ctx, 50*time.Millisecond+rand.N(100*time.Millisecond)); err != nil {
			return err
		}
	}
}

// PastEvents returns the events that the node still has for the parameters since, type and key
// in query. Without since, there are none.
func (c *Client) PastEvents(ctx context.Context, query url.Values) ([]StreamEvent, error) {
	var all []StreamEvent
	past := maps.Clone(query)
	past.Set("timeout", time.Millisecond.String()) // the stream ends once the past events have been sent
	s := &subscription{c: c, query: past, each: func(e StreamEvent) bool {
		all = append(all, e)
		return true
	}}
	if _, err := s.read(ctx); !errors.Is(err, errStreamEnded) {
		return nil, err
	}
	return all, nil
}

// errStreamEnded means that the node closed the stream cleanly.
var errStreamEnded = errors.New("the stream of events has ended")

type subscription struct {
	c        *Client
	query    url.Values
	each     func(StreamEvent) bool
	last     string // ID of the last event
	cluster  string // that sent it
	received int    // lines received over all streams
}

// read reads one stream to its end. done reports that the callback returned false.
func (s *subscription) read(ctx context.Context) (done bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := Request{Method: http.MethodGet, Path: "/v1/events", Query: s.query, lastEventID: s.last, cluster: s.cluster}
	quiet := time.AfterFunc(streamIdleTimeout, cancel)
	defer quiet.Stop()
	resp, err := s.c.send(ctx, req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	if err := s.c.checkStream(resp, "text/event-stream"); err != nil {
		return false, err
	}
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(make([]byte, 0, 4096), maxEvent)
	var e StreamEvent
	for lines.Scan() {
		quiet.Reset(streamIdleTimeout)
		s.received++
		name, value, _ := strings.Cut(lines.Text(), ":")
		value = strings.TrimPrefix(value, " ")
		switch {
		case lines.Text() == "":
			if e.ID != "" {
				s.last, s.cluster = e.ID, cmp.Or(resp.Header.Get(apiclient.ClusterHeader), s.cluster)
			}
			if e.Data != nil && !s.each(e) {
				return true, nil
			}
			e = StreamEvent{}
		case name == "id":
			e.ID = value
		case name == "event":
			e.Type = value
		case name == "data":
			e.Data = append(e.Data, value...)
		}
	}
	err = lines.Err()
	if err == nil {
		err = errStreamEnded
	}
	return false, &apiclient.UnreachableError{Addr: s.c.Addr(), Sent: true, Err: err}
}
