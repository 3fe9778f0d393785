package api

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

const (
	// A node is short of CPU for its clients while keepAliveBacklog keep-alives are in progress and
	// the last one took a tenth of its TTL, and at least slowKeepAlive. A burst has only the first
	// sign, and a slow link only the second.
	keepAliveBacklog = 64
	slowKeepAlive    = 500 * time.Millisecond
	// sessionRetryAfter is the header Retry-After of a session that is refused.
	sessionRetryAfter = "2"
	// overloadShownFor is how long status and metrics report an overload after a refusal.
	overloadShownFor = time.Minute
)

// repeatAfter returns KeptAlive.RepeatAfter. If the nodes stall, it holds the copies of all clients
// together to about a thousand a second. A few hundred clients stay below that by themselves.
func repeatAfter(sessions int) Duration {
	if sessions <= 500 {
		return 0
	}
	return Duration(min(time.Duration(sessions)*time.Millisecond, apiclient.MaxPause))
}

// clientLoad is the load that clients put on a node, through all of its handlers.
type clientLoad struct {
	prometheus.Collector // of the metrics below

	watches                         prometheus.Gauge
	watchesDropped, sessionsRefused prometheus.Counter

	keepAlives atomic.Int64 // in progress
	slow       atomic.Bool  // the last one was confirmed, but slowly
	refusal    atomic.Pointer[sessionRefusal]
}

type sessionRefusal struct {
	at     time.Time
	reason string
}

// clientLoadOf returns the clientLoad among the metrics of n, and adds it if need be. Another
// implementation of Node may not allow that, and gets a new one in fallback.
func clientLoadOf(n Node, fallback prometheus.Registerer) *clientLoad {
	metrics := prometheus.NewRegistry()
	l := &clientLoad{
		Collector:       metrics,
		watches:         prometheus.NewGauge(prometheus.GaugeOpts{Name: "miw_api_watches", Help: "Client sessions that wait for a notification from this node."}),
		watchesDropped:  prometheus.NewCounter(prometheus.CounterOpts{Name: "miw_api_watches_dropped_total", Help: "Watches that were refused or ended for lack of connections."}),
		sessionsRefused: prometheus.NewCounter(prometheus.CounterOpts{Name: "miw_api_sessions_refused_total", Help: "Requests for a new session that were refused to protect the existing ones."}),
	}
	overloaded := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "miw_api_overloaded", Help: "1 if the node has refused a new session in the last minute."}, func() float64 {
		if l.warning() == "" {
			return 0
		}
		return 1
	})
	metrics.MustRegister(l.watches, l.watchesDropped, l.sessionsRefused, overloaded)
	registry, ok := n.Metrics().(prometheus.Registerer)
	if !ok {
		registry = fallback
	}
	if e, ok := errors.AsType[prometheus.AlreadyRegisteredError](registry.Register(l)); ok {
		return e.ExistingCollector.(*clientLoad)
	}
	return l
}

func (l *clientLoad) beginKeepAlive() time.Time {
	l.keepAlives.Add(1)
	return time.Now()
}

// endKeepAlive takes the result of beginKeepAlive. ttl is 0 if the keep-alive has failed.
func (l *clientLoad) endKeepAlive(began time.Time, ttl time.Duration) {
	if l.keepAlives.Add(-1) < keepAliveBacklog {
		l.slow.Store(false)
	} else if ttl > 0 {
		l.slow.Store(time.Since(began) > max(slowKeepAlive, ttl/10))
	}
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

// admitSession refuses a new session if it could cost an existing one its keep-alives.
func (c *call) admitSession() error {
	var reason string
	switch {
	case c.h.load.slow.Load():
		reason = "keep-alives are queueing; give the nodes more CPU"
	case !c.h.conns.hasRoomForSession(c.r):
		reason = fmt.Sprintf("existing sessions need its %d connections; raise --api-max-connections and ulimit -n, or give clients the addresses of more nodes", c.h.maxConnections)
		c.w.Header().Set("Connection", "close")
	default:
		return nil
	}
	c.h.load.sessionsRefused.Inc()
	if last := c.h.load.refusal.Swap(&sessionRefusal{time.Now(), reason}); last == nil || time.Since(last.at) >= overloadShownFor {
		c.h.log.Warn("API is overloaded: refusing new sessions", "reason", reason)
	}
	c.w.Header().Set("Retry-After", sessionRetryAfter)
	return fsm.Errorf(fsm.CodeOverloaded, "the node admits no new session now, so retry later or use another node: %s", reason)
}
