package gossip

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
)

// UDP counts as blocked once this many probes in a row, over at least this time, needed TCP.
const (
	blockedProbes = 3
	blockedAfter  = 10 * time.Second
)

// tcpProbes counts the consecutive probes that a member has answered only over TCP.
type tcpProbes struct {
	count       int
	first, last time.Time
}

func (p tcpProbes) blocked() bool {
	return p.count >= blockedProbes && p.last.Sub(p.first) >= blockedAfter
}

var tcpOnlyLine = regexp.MustCompile(`^\[WARN\] memberlist: Was able to connect to (\S+) over TCP but UDP probes failed`)

// probeLog passes on memberlist's log, which is the only place where it reports such a probe.
type probeLog struct {
	g    *Gossip
	next io.Writer
}

func (l probeLog) Write(line []byte) (int, error) {
	if match := tcpOnlyLine.FindSubmatch(line); match != nil && !l.g.cfg.Latency.Slow() {
		l.g.noteTCPProbe(string(match[1]))
	}
	return l.next.Write(line)
}

func (g *Gossip) noteTCPProbe(id string) {
	warned := g.Warnings() != nil
	g.mu.Lock()
	if m, ok := g.seen[id]; ok {
		if time.Since(m.tcp.last) > g.maxProbeAge() {
			m.tcp = tcpProbes{first: time.Now()}
		}
		m.tcp.count++
		m.tcp.last = time.Now()
		if g.seen[id] = m; m.tcp.blocked() {
			g.cfg.Failures.Probes.Add(1)
		}
	}
	g.mu.Unlock()
	if all := g.Warnings(); all != nil && !warned {
		g.cfg.Log.Warn(all[0])
	}
}

// Warnings reports the members that respond over TCP but not over UDP.
func (g *Gossip) Warnings() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	var peers []string
	for id, m := range g.seen {
		if m.tcp.blocked() && time.Since(m.tcp.last) <= g.maxProbeAge() {
			peers = append(peers, fmt.Sprintf("%s at %s", id, m.at))
		}
	}
	if slices.Sort(peers); len(peers) == 0 {
		return nil
	} else if len(peers) > 3 {
		peers = append(peers[:3], fmt.Sprintf("and %d more", len(peers)-3))
	}
	return []string{"members respond over TCP but not over UDP, so their lag, release and certificate expiry are unknown: " +
		"allow UDP on the cluster port in both directions between this node and " + strings.Join(peers, ", ")}
}
