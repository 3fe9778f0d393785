package memnet

import (
	"hash/fnv"
	"math/rand/v2"
	"time"
)

type linkKey struct{ from, to *machine }

// linkQuality is the delay and loss of a link.
type linkQuality struct {
	delay, jitter time.Duration
	loss          float64
}

// link is one direction between two hosts. Guarded by Net.mu.
type link struct {
	from, to *machine
	cut      bool         // by Cut or CutOneWay
	cutSince instant      // 0 if open; includes isolation
	override *linkQuality // nil: the network's default
	rng      *rand.Rand
	stats    Stats
}

// link returns the link from → to, creating it if necessary. Called with n.mu held.
func (n *Net) link(from, to *machine) *link {
	k := linkKey{from, to}
	if l := n.links[k]; l != nil {
		return l
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(from.name + "\x00" + to.name)) // a hash writer never fails
	l := &link{from: from, to: to, rng: rand.New(rand.NewPCG(n.seed, h.Sum64()))}
	if from == to {
		l.override = &linkQuality{}
	}
	n.links[k] = l
	l.refresh(n.now())
	return l
}

// refresh updates cutSince from the current faults. Called with n.mu held.
func (l *link) refresh(now instant) {
	switch closed := l.from != l.to && (l.cut || l.from.isolated || l.to.isolated); {
	case !closed:
		l.cutSince = 0
	case l.cutSince == 0:
		l.cutSince = now
	}
}

func (l *link) open() bool { return l.cutSince == 0 }

func (n *Net) quality(l *link) linkQuality {
	if l.override != nil {
		return *l.override
	}
	return n.def
}

// latency draws a one-way delay for the link. Called with n.mu held.
func (n *Net) latency(l *link) instant {
	q := n.quality(l)
	d := q.delay
	if q.jitter > 0 {
		d += time.Duration(l.rng.Int64N(int64(q.jitter) + 1))
	}
	return instant(d)
}

// lost draws whether a packet is lost. Called with n.mu held.
func (n *Net) lost(l *link) bool {
	q := n.quality(l)
	return q.loss > 0 && l.rng.Float64() < q.loss
}

const maxBackoff = instant(time.Second)

// retransmission draws the delay that retransmissions add to a segment. Called with n.mu held.
func (n *Net) retransmission(l *link) instant {
	var late instant
	for rto := instant(n.opts.Retransmit); late < 30*maxBackoff && n.lost(l); rto = min(2*rto, maxBackoff) {
		late += rto
		n.count(l, Stats{Retransmits: 1})
	}
	return late
}

// nextTry returns the next retransmission time for data that has been stuck since the given
// time.
func (n *Net) nextTry(since, now instant) instant {
	t := since
	for rto := instant(n.opts.Retransmit); t < now; rto = min(2*rto, maxBackoff) {
		if rto == maxBackoff {
			t += (now - t + rto - 1) / rto * rto
			break
		}
		t += rto
	}
	return t
}

// applyFault calls f, which changes the faults, and then updates all data in flight.
func (n *Net) applyFault(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := n.now()
	// Apply the timeouts that were due before this change.
	n.eachEndpoint(func(e *endpoint) { e.checkTimeout(now) })
	f()
	for _, l := range n.links {
		l.refresh(now)
	}
	n.eachEndpoint(func(e *endpoint) {
		e.in.update(now)
		e.peer.in.update(now)
	})
	n.eachEndpoint(func(e *endpoint) {
		e.reader.notify()
		e.writer.notify()
	})
}

func (n *Net) eachEndpoint(f func(*endpoint)) {
	for _, p := range n.hosts {
		if p.current == nil {
			continue
		}
		for e := range p.current.endpoints {
			f(e)
		}
	}
}

// Cut blocks all traffic between a and b in both directions.
func (n *Net) Cut(a, b string) {
	n.applyFault(func() {
		n.link(n.machine(a), n.machine(b)).cut = true
		n.link(n.machine(b), n.machine(a)).cut = true
	})
}

// CutOneWay blocks all traffic from one host to the other. Packets still pass in the opposite
// direction. Stream data does too at first, but stalls after the first retransmission timeout
// because it is not acknowledged.
func (n *Net) CutOneWay(from, to string) {
	n.applyFault(func() { n.link(n.machine(from), n.machine(to)).cut = true })
}

// Isolate cuts host off from all others, including hosts created later, until Rejoin or
// HealAll.
func (n *Net) Isolate(host string) { n.applyFault(func() { n.machine(host).isolated = true }) }

// Rejoin undoes Isolate.
func (n *Net) Rejoin(host string) { n.applyFault(func() { n.machine(host).isolated = false }) }

// Heal removes the cuts between a and b in both directions. It does not affect delay, loss or
// isolation.
func (n *Net) Heal(a, b string) {
	n.applyFault(func() {
		n.link(n.machine(a), n.machine(b)).cut = false
		n.link(n.machine(b), n.machine(a)).cut = false
	})
}

// HealAll removes all cuts and isolations and resets every link to the default delay and loss.
// Paused hosts stay paused.
func (n *Net) HealAll() {
	n.applyFault(func() {
		for _, p := range n.hosts {
			p.isolated = false
		}
		for _, l := range n.links {
			l.cut = false
			if l.from != l.to {
				l.override = nil
			}
		}
	})
}

// SetDelay sets the delay of one direction to d plus up to jitter. Varying delays reorder
// packets but never stream data.
func (n *Net) SetDelay(from, to string, d, jitter time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.set(from, to, func(q *linkQuality) { q.delay, q.jitter = max(d, 0), max(jitter, 0) })
}

// SetLoss sets the fraction (0 to 1) of packets that are lost in one direction. Stream
// segments are delayed by retransmission instead, until at most a second after the loss ends.
func (n *Net) SetLoss(from, to string, p float64) {
	n.applyFault(func() { n.set(from, to, func(q *linkQuality) { q.loss = p }) })
}

// set changes the quality of one link. Called with n.mu held.
func (n *Net) set(from, to string, f func(*linkQuality)) {
	l := n.link(n.machine(from), n.machine(to))
	q := n.quality(l)
	f(&q)
	l.override = &q
}

// SetDefault sets the delay, jitter and loss of all links that have no settings of their own.
func (n *Net) SetDefault(d, jitter time.Duration, loss float64) {
	n.applyFault(func() { n.def = linkQuality{delay: max(d, 0), jitter: max(jitter, 0), loss: loss} })
}

// Pause holds all traffic to and from host until Resume, as if its process were stopped.
// Incoming data waits in its buffers (packets beyond Options.PacketQueue are dropped),
// outgoing data is not sent, and no connections are accepted. A pause does not time out
// connections.
func (n *Net) Pause(host string) { n.applyFault(func() { n.machine(host).paused = true }) }

// Resume undoes Pause.
func (n *Net) Resume(host string) {
	n.applyFault(func() {
		p := n.machine(host)
		p.paused = false
		if h := p.current; h != nil {
			h.resume()
		}
	})
}

// HealOneWay undoes CutOneWay, or one direction of Cut.
func (n *Net) HealOneWay(from, to string) {
	n.applyFault(func() { n.link(n.machine(from), n.machine(to)).cut = false })
}
