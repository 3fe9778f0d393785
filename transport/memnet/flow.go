package memnet

// segKind is the type of a segment.
type segKind uint8

const (
	segData  segKind = iota
	segEnd           // end of the stream (FIN)
	segReset         // the connection is gone (RST)
)

type segment struct {
	kind    segKind
	size    int     // unread bytes
	due     instant // arrival time; never while the link is cut or the sender is paused
	latency instant // the time on the wire, without retransmissions
}

// flow is one direction of a connection. It holds the unread bytes in order, as segments with
// arrival times. No goroutine delivers them: the reader compares those times with the clock.
// Guarded by Net.mu.
type flow struct {
	n        *Net
	to       *endpoint // the reader
	fwd, rev *link
	buf      []byte // unread bytes start at off
	off      int
	segs     []segment // unread segments start at first
	first    int
	lastDue  instant
	// stuckSince is when a cut first kept data from being acknowledged; 0 if it has not.
	stuckSince instant
	resetDue   instant // arrival of the first segReset; never = none
}

func (f *flow) size() int { return len(f.buf) - f.off }

func (f *flow) empty() bool { return f.first == len(f.segs) }

// headDue returns when the next segment arrives.
func (f *flow) headDue() instant {
	if f.empty() {
		return never
	}
	return f.segs[f.first].due
}

func (f *flow) cut() bool { return !f.fwd.open() || !f.rev.open() }

// push adds a segment with the bytes of p.
func (f *flow) push(now instant, kind segKind, p []byte) {
	wasEmpty := f.empty()
	if f.off > 0 && f.off == len(f.buf) {
		f.buf, f.off = f.buf[:0], 0
	} else if f.off > len(f.buf)/2 && len(f.buf)+len(p) > cap(f.buf) {
		f.buf = f.buf[:copy(f.buf, f.buf[f.off:])]
		f.off = 0
	}
	f.buf = append(f.buf, p...)
	if wasEmpty {
		f.segs, f.first = f.segs[:0], 0
	} else if f.first > len(f.segs)/2 && len(f.segs) == cap(f.segs) {
		f.segs = f.segs[:copy(f.segs, f.segs[f.first:])]
		f.first = 0
	}
	s := segment{kind: kind, size: len(p), due: never}
	if f.cut() && f.stuckSince == 0 && kind != segReset {
		f.stuckSince = now
	}
	if f.passes(now, kind) {
		f.schedule(&s, now)
	}
	if kind == segReset {
		f.resetDue = min(f.resetDue, s.due)
	}
	if last := len(f.segs) - 1; last >= f.first && kind == segData && f.segs[last].kind == segData && f.segs[last].due == s.due {
		f.segs[last].size += s.size
		f.segs[last].latency = max(f.segs[last].latency, s.latency)
	} else {
		f.segs = append(f.segs, s)
	}
	f.n.count(f.fwd, Stats{Segments: 1, StreamBytes: uint64(len(p))})
	if wasEmpty || kind != segData {
		f.to.wakeReader(now, s.due)
	}
	if kind == segReset {
		f.to.writer.arm(f.n, now, s.due)
	}
}

// passes reports whether a segment sent now can leave the sender.
func (f *flow) passes(now instant, kind segKind) bool {
	switch {
	case f.fwd.from.paused || !f.fwd.open():
		return false
	case f.rev.open() || kind == segReset: // a reset is not acknowledged
		return true
	default: // without acknowledgements, the sender stalls at its first timeout
		return now-f.stuckSince < instant(f.n.opts.Retransmit)
	}
}

func (f *flow) schedule(s *segment, now instant) {
	s.latency = f.n.latency(f.fwd)
	s.due = max(f.lastDue, now+s.latency+f.n.retransmission(f.fwd))
	f.lastDue = s.due
}

// endLoss delivers the segments in flight within one retransmission timeout. schedule has drawn
// their losses in advance, as if the link would stay lossy.
func (f *flow) endLoss(now instant) {
	latest := now + maxBackoff
	for i := f.first; i < len(f.segs) && f.segs[i].due != never; i++ {
		s := &f.segs[i]
		latest = max(latest, now+maxBackoff+s.latency)
		s.due = min(s.due, latest)
	}
	f.lastDue = min(f.lastDue, latest)
}

// update reschedules the segments in flight after the faults have changed.
func (f *flow) update(now instant) {
	if f.empty() {
		if !f.cut() { // during a cut, data that was read may still be unacknowledged
			f.stuckSince = 0
		}
		return
	}
	if !f.fwd.open() { // segments on the wire are lost and wait for retransmission
		for i := f.first; i < len(f.segs); i++ {
			if f.segs[i].due > now {
				f.segs[i].due = never
			}
		}
		f.lastDue = min(f.lastDue, now)
	}
	if f.n.quality(f.fwd).loss == 0 {
		f.endLoss(now)
	}
	under := f.segs[len(f.segs)-1].due > now
	switch {
	case f.cut():
		if under && f.stuckSince == 0 {
			f.stuckSince = now
		}
	case f.fwd.from.paused:
		f.stuckSince = 0
	default:
		start := now
		if f.stuckSince != 0 {
			start = f.n.nextTry(f.stuckSince, now)
			f.stuckSince = 0
		}
		for i := f.first; i < len(f.segs); i++ {
			if f.segs[i].due == never {
				f.schedule(&f.segs[i], start)
			}
		}
	}
	f.resetDue = never
	for _, s := range f.segs[f.first:] {
		if s.kind == segReset {
			f.resetDue = s.due
			break
		}
	}
}

// take copies the bytes that have arrived into p.
func (f *flow) take(now instant, p []byte) int {
	got := 0
	for got < len(p) && !f.empty() {
		s := &f.segs[f.first]
		if s.kind != segData || s.due > now {
			break
		}
		k := copy(p[got:], f.buf[f.off:f.off+s.size])
		got += k
		f.off += k
		if s.size -= k; s.size == 0 {
			f.first++
		}
	}
	if f.off == len(f.buf) {
		f.off = 0
		if cap(f.buf) > 32<<10 { // an idle connection keeps no large buffer
			f.buf = nil
		} else {
			f.buf = f.buf[:0]
		}
	}
	return got
}

// drop discards all data.
func (f *flow) drop() {
	f.buf, f.off, f.segs, f.first = nil, 0, nil, 0
	f.stuckSince, f.resetDue = 0, never
}

// dropUnsent discards the segments that have not left the sender.
func (f *flow) dropUnsent() {
	for len(f.segs) > f.first && f.segs[len(f.segs)-1].due == never {
		last := len(f.segs) - 1
		f.buf = f.buf[:len(f.buf)-f.segs[last].size]
		f.segs = f.segs[:last]
	}
	f.stuckSince = 0
}
