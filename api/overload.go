package api

import (
	"fmt"
	"sync/atomic"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/platform/runqueue"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	// Requests are queueing while minBacklog of them are in progress and the last one took longer
	// than slowRequest. A burst has only the first sign, and a slow link only the second.
	minBacklog  = 32
	slowRequest = 500 * time.Millisecond
	// cpuRecovery is how long a node that was short of CPU admits no session. Clients retry until
	// they find a gap, and one quick response does not show that there is room for them.
	cpuRecovery = 3 * time.Second
	// sessionRetryAfter is the header Retry-After of a session that is refused.
	sessionRetryAfter = "5"
	// overloadShownFor is how long status and metrics report an overload after a refusal.
	overloadShownFor = time.Minute
)

// repeatAfter returns KeptAlive.RepeatAfter. While the nodes stall, it limits the repeated requests of
// all clients to about a thousand a second. Up to 500 clients need no such limit.
func repeatAfter(sessions int) wire.Duration {
	if sessions <= 500 {
		return 0
	}
	return wire.Duration(min(time.Duration(sessions)*time.Millisecond, apiclient.MaxPause))
}

// clientLoad is the load that clients put on a node, through all of its handlers.
type clientLoad struct {
	watches                         atomic.Int64
	watchesDropped, sessionsRefused atomic.Uint64

	backlog    atomic.Int64 // requests between begin and end
	queueing   atomic.Bool
	shortOfCPU atomic.Pointer[time.Time] // when requests last queued for this process's CPU
	refusal    atomic.Pointer[sessionRefusal]
}

type sessionRefusal struct {
	at     time.Time
	reason string
}

// clientLoadOf returns the clientLoad among the metrics of n, and adds it if need be. Another
// implementation of Node may not allow that, and gets a new one in fallback.
func clientLoadOf(n Node, fallback *metric.Registry) *clientLoad {
	registry, ok := n.Metrics().(*metric.Registry)
	if !ok {
		registry = fallback
	}
	return metric.Register(registry, new(clientLoad))
}

var (
	descWatches         = metric.Gauge("miw_api_watches", "Client sessions that wait for a notification from this node.")
	descWatchesDropped  = metric.Counter("miw_api_watches_dropped_total", "Watches that were refused or ended for lack of connections or CPU.")
	descSessionsRefused = metric.Counter("miw_api_sessions_refused_total", "Requests for a new session that were refused to protect the existing ones.")
	descOverloaded      = metric.Gauge("miw_api_overloaded", "1 if the node has refused a new session in the last minute.")
)

// Gather implements metric.Gatherer.
func (l *clientLoad) Gather() ([]*dto.MetricFamily, error) {
	return metric.Func(func(out metric.Scrape) {
		out.Add(descWatches, float64(l.watches.Load()))
		out.Add(descWatchesDropped, float64(l.watchesDropped.Load()))
		out.Add(descSessionsRefused, float64(l.sessionsRefused.Load()))
		out.AddBool(descOverloaded, l.warning() != "")
	}).Gather()
}

// begin counts a request that opens or renews a session.
func (l *clientLoad) begin() time.Time {
	l.backlog.Add(1)
	return time.Now()
}

// end takes the result of begin. ttl is that of a keep-alive that was confirmed, or else 0.
func (l *clientLoad) end(began time.Time, ttl time.Duration) {
	l.record(time.Since(began), ttl, runqueue.Long())
}

// record ends a request. If ttl is 0, a lost quorum or a slow disk may have delayed it, so it indicates
// an overload only if the process is short of CPU.
func (l *clientLoad) record(took, ttl time.Duration, shortOfCPU bool) {
	switch {
	case l.backlog.Add(-1) < minBacklog:
		l.queueing.Store(false)
	case took > slowRequest && shortOfCPU:
		l.shortOfCPU.Store(new(time.Now()))
	case ttl > 0:
		l.queueing.Store(took > max(slowRequest, ttl/10))
	}
}

// overloaded reports whether requests are queueing, or have just been.
func (l *clientLoad) overloaded() bool {
	at := l.shortOfCPU.Load()
	return at != nil && time.Since(*at) < cpuRecovery || l.queueing.Load() && l.backlog.Load() >= minBacklog
}

// warning returns the status warning about an overload, or "".
func (l *clientLoad) warning() string {
	if r := l.refusal.Load(); r != nil && time.Since(r.at) < overloadShownFor {
		return "the API is overloaded and has refused new sessions in the last minute: " + r.reason
	}
	return ""
}

// reserveConnection keeps the request's connection for a session. It returns KeptAlive.Crowded.
func (c *call) reserveConnection(session string) bool {
	return c.h.conns != nil && c.h.conns.reserve(c.r, session, c.node.View().SessionCount())
}

// admitSession refuses a new session if it could cost an existing one its keep-alives. Otherwise it
// reserves the request's connection for the session.
func (c *call) admitSession(session string) error {
	var reason string
	switch {
	case c.h.load.overloaded():
		reason = "requests are queueing; give the nodes more CPU"
	case !c.h.conns.reserveNew(c.r, session):
		reason = fmt.Sprintf("existing sessions need its %d connections; raise --api-max-connections and ulimit -n, or give clients the addresses of more nodes", c.h.maxConnections)
		c.w.Header().Set("Connection", "close")
	default:
		return nil
	}
	c.h.load.sessionsRefused.Add(1)
	if last := c.h.load.refusal.Swap(&sessionRefusal{time.Now(), reason}); last == nil || time.Since(last.at) >= overloadShownFor {
		c.h.log.Warn("API is overloaded: refusing new sessions", "reason", reason)
	}
	c.w.Header().Set("Retry-After", sessionRetryAfter)
	return fsm.Errorf(fsm.CodeOverloaded, "the node admits no new session now, so retry later or use another node: %s", reason)
}
