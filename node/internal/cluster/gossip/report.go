package gossip

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	maxRelease = 64           // bytes
	maxTime    = 253402300799 // the end of the year 9999, the last that RFC 3339 can express
)

// Report is what a node says about itself when it acknowledges a probe.
type Report struct {
	Revision uint64 `json:"r"` // of its replica
	// Current is set if a leader has recently confirmed that the replica is up to date.
	Current bool   `json:"c,omitempty"`
	Release string `json:"v,omitempty"`
	// NotBefore and NotAfter are the validity of its certificate in Unix seconds, or 0.
	NotBefore int64 `json:"b,omitempty"`
	NotAfter  int64 `json:"a,omitempty"`
	// ClockOffset is how far its wall clock is ahead of the cluster's time.
	ClockOffset time.Duration `json:"o,omitempty"`
}

// bounded returns r with a short release, and without a validity that no certificate can have.
func (r Report) bounded() Report {
	r.Release = strings.ToValidUTF8(r.Release[:min(len(r.Release), maxRelease)], "")
	outOfRange := r.NotAfter <= 0 || r.NotAfter > maxTime || r.NotBefore < -maxTime
	if outOfRange || r.NotBefore > r.NotAfter {
		r.NotBefore, r.NotAfter = 0, 0
	}
	return r
}

// Status is a node's latest report and the lag that follows from it.
type Status struct {
	Report
	Lag      uint64
	LagKnown bool
	at       time.Time // when the report arrived
}

var _ memberlist.PingDelegate = (*Gossip)(nil)

// AckPayload implements memberlist.PingDelegate.
func (g *Gossip) AckPayload() []byte {
	b, _ := json.Marshal(g.cfg.Report().bounded()) // strings and numbers always encode
	return b
}

// NotifyPingComplete implements memberlist.PingDelegate.
func (g *Gossip) NotifyPingComplete(n *memberlist.Node, _ time.Duration, payload []byte) {
	own, now := g.cfg.Report(), time.Now()
	var peer Report
	err := json.Unmarshal(payload, &peer)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.revisions = g.revisions.add(own, now)
	m, ok := g.seen[n.Name]
	if !ok {
		return
	}
	m.status, m.tcp = Status{}, tcpProbes{}
	if err == nil {
		m.status = g.revisions.status(peer.bounded(), now)
		g.revisions = g.revisions.add(peer, now)
	}
	g.seen[n.Name] = m
}

// maxProbeAge is the longest time between two probes of one node. Each round probes every node
// once, in a new order, so they can be almost two rounds apart. Called with g.mu held.
func (g *Gossip) maxProbeAge() time.Duration {
	return lagWindow + 2*time.Duration(len(g.seen))*gossipProbeInterval
}

// Statuses returns the status of each known node by ID. It is zero for a node that has not
// reported since it started. A node that is dead, or whose report is overdue, has no lag.
func (g *Gossip) Statuses() map[string]Status {
	own, now := g.cfg.Report(), time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	all := make(map[string]Status, len(g.seen))
	for id, m := range g.seen {
		if m.State != "alive" || now.Sub(m.status.at) > g.maxProbeAge() {
			m.status.Lag, m.status.LagKnown = 0, false
		}
		all[id] = m.status
	}
	all[g.cfg.ID] = g.revisions.status(own.bounded(), now)
	return all
}
