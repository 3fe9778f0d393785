package api

import (
	"context"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/config/duration"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

const (
	defaultLimit = 1000
	maxLimit     = 10000 // a larger limit is reduced to this
)

func parseQuery(raw string) (url.Values, error) {
	values, err := url.ParseQuery(raw)
	if err != nil {
		return nil, invalid("the query cannot be parsed: %v", err)
	}
	for name, vs := range values {
		for _, v := range vs {
			if !utf8.ValidString(v) {
				return nil, invalid("parameter %q is not valid UTF-8", name)
			}
		}
	}
	return values, nil
}

// wildcard returns the name of the variable segment of the route's path, if it has one.
func (rt route) wildcard() string {
	_, rest, _ := strings.Cut(rt.path, "{")
	name, _, _ := strings.Cut(rest, "}")
	return name
}

// nameFromQuery puts ?name= in place of the placeholder in the path. The route stays the one that
// a proxy has seen.
func (c *call) nameFromQuery(rt route) error {
	name, given := c.query[apiclient.NameParameter]
	if !given || rt.wildcard() == "" {
		return nil
	}
	wildcard := rt.wildcard()
	if name == "" || c.r.PathValue(wildcard) != apiclient.NamePlaceholder {
		return invalid("the parameter name must not be empty, and the path must have %s in its place", apiclient.NamePlaceholder)
	}
	c.r = c.r.Clone(c.r.Context())
	c.r.SetPathValue(wildcard, name)
	c.r.URL.Path = strings.Replace(rt.path, "{"+wildcard+"}", name, 1) // for the fingerprint of an Idempotency-Key
	return nil
}

func (c *call) duration(name string) (time.Duration, error) {
	s, given := c.query[name]
	if !given {
		return 0, nil
	}
	d, err := duration.Parse(s)
	if err != nil {
		return 0, invalid("%s is %q: %v", name, s, err)
	}
	return d, nil
}

func (c *call) uint(name string) (uint64, error) {
	s, given := c.query[name]
	if !given {
		return 0, nil
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		return 0, invalid("%s is %q: it must be a whole number", name, s)
	}
	return n, nil
}

// parseLimit returns the page size that ?limit= asks for.
func (c *call) parseLimit() (int, error) {
	if _, given := c.query["limit"]; !given {
		return defaultLimit, nil
	}
	n, err := c.uint("limit")
	if err != nil || n == 0 {
		return 0, invalid("limit is %q: it must be a whole number of at least 1", c.query["limit"])
	}
	return int(min(n, maxLimit)), nil
}

// read is readBrief for a response that may be large. It waits for the request's turn.
func (c *call) read() (*fsm.View, *wire.Duration, error) { return c.readInTurn(c.share.listing) }

// readOneOrMany is readBrief for the lookup of one key, and read for a list.
func (c *call) readOneOrMany(one bool) (*fsm.View, *wire.Duration, error) {
	if one {
		return c.readBrief()
	}
	return c.read()
}

// readInTurn holds no turn while it waits for the leader, and no view while it waits for its turn.
func (c *call) readInTurn(kind *semaphore.Weighted) (*fsm.View, *wire.Duration, error) {
	view, age, err := c.readBrief()
	if err != nil || c.tryTurn(kind) {
		return view, age, err
	}
	if err := c.takeTurn(kind); err != nil {
		return nil, nil, err
	}
	return c.node.View(), age, nil // at least as new as the view that was read
}

// readBrief returns the state at the level that ?consistency= selects, and its age if known.
func (c *call) readBrief() (*fsm.View, *wire.Duration, error) {
	level, err := parseConsistency(c.query["consistency"])
	if err != nil {
		return nil, nil, err
	}
	return c.readAt(c.context(), level)
}

func (c *call) readAt(ctx context.Context, level node.Consistency) (*fsm.View, *wire.Duration, error) {
	view, fresh, err := c.node.Read(ctx, level)
	if err != nil || fresh.Age < 0 {
		return view, nil, err
	}
	age := wire.Duration(fresh.Age.Round(time.Microsecond))
	return view, &age, nil
}

// readForDiagnosis is readBrief for the routes that describe the node rather than the
// replicated state. Unless asked for a consistency, they neither wait nor fail.
func (c *call) readForDiagnosis() (*fsm.View, *wire.Duration, error) {
	if level, err := parseConsistency(c.query["consistency"]); err != nil || level != node.Local {
		return c.readBrief()
	}
	noWait, cancel := context.WithCancel(c.context())
	cancel()
	if view, age, err := c.readAt(noWait, node.Local); err == nil {
		return view, age, nil
	}
	return c.node.View(), nil, nil
}

// readForWrite returns the replica to a write that depends on a record in it. If the replica is
// not loaded or lacks the record, it waits for a leader as the write itself would.
func (c *call) readForWrite(has func(*fsm.View) bool) (*fsm.View, error) {
	view, _, err := c.node.Read(c.context(), node.Local)
	if err != nil || !has(view) {
		view, _, err = c.node.Read(c.context(), node.Linearizable)
	}
	return view, err
}

func parseConsistency(s string) (node.Consistency, error) {
	switch bound, bounded := strings.CutPrefix(s, "bounded:"); {
	case s == "" || s == "local":
		return node.Local, nil
	case s == "linearizable":
		return node.Linearizable, nil
	case bounded:
		if d, err := duration.Parse(bound); err == nil && d > 0 {
			return node.Bounded(d), nil
		}
	}
	return node.Local, invalid("consistency is %q: it must be local, bounded:200ms (or another duration) or linearizable", s)
}

// parsePosition parses a log position of the form REVISION.POSITION, or a revision alone.
func parsePosition(s string) (revision uint64, position uint32, ok bool) {
	rev, pos, dotted := strings.Cut(s, ".")
	revision, err := strconv.ParseUint(rev, 10, 64)
	if err != nil {
		return 0, 0, false
	}
	if dotted {
		p, err := strconv.ParseUint(pos, 10, 32)
		if err != nil {
			return 0, 0, false
		}
		position = uint32(p)
	}
	return revision, position, true
}

func formatPosition(revision uint64, position uint32) string {
	return strconv.FormatUint(revision, 10) + "." + strconv.FormatUint(uint64(position), 10)
}

// keyOrPrefix returns the parameters that select from a list. one reports whether key is given.
func (c *call) keyOrPrefix() (key, prefix string, one bool, err error) {
	key, one = c.query["key"]
	prefix, many := c.query["prefix"]
	if one && many {
		err = invalid("give key or prefix, not both")
	}
	return key, prefix, one, err
}
