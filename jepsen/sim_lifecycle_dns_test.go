package jepsen_test

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/miwnode/miwnode/transport"
)

// The join names of the replicas under test and of the stranger.
const (
	ownJoinName      = "app.test:7400"
	strangerJoinName = "stranger.test:7400"
)

// dnsFault is a way in which the answers for ownJoinName are wrong.
type dnsFault string

const (
	dnsCorrect    dnsFault = ""
	dnsStale      dnsFault = "stale DNS"      // each replica gets the records of some time ago
	dnsPartial    dnsFault = "partial DNS"    // older records are missing, with an error
	dnsIncomplete dnsFault = "incomplete DNS" // each replica misses some records, without an error
	dnsHiding     dnsFault = "hiding DNS"     // each replica sees only its own side
	dnsFailing    dnsFault = "failing DNS"    // the lookups of some replicas fail
)

// maxDNSLag is the default of dnsModel.maxLag.
const maxDNSLag = 8 * time.Second

// dnsRecord lists the address of a replica from its start until its exit, ready or not.
type dnsRecord struct {
	name, addr  string
	replica     int
	side        int
	from, until time.Duration
}

// dnsModel computes the answers for both join names. It has no clock and no lock.
type dnsModel struct {
	records []*dnsRecord
	maxLag  time.Duration // the age of the oldest answer under dnsStale
	fault   dnsFault
	since   time.Duration // the start of the fault
	salt    uint64        // varies the fault's choices
}

// draw returns a number in [0, 1) that is constant for the current fault and the arguments.
func (d *dnsModel) draw(a, b int) float64 {
	return rand.New(rand.NewPCG(d.salt, uint64(a)<<32|uint64(b))).Float64()
}

// answer returns what the replica with the record asker gets for its join name, and whether
// the answer comes with an error. The addresses for which foreign is true are always a minority.
func (d *dnsModel) answer(asker *dnsRecord, now time.Duration, foreign func(addr string) bool) (addrs []string, partial bool) {
	fault, at := d.fault, now
	if asker.name != ownJoinName {
		fault = dnsCorrect
	}
	if fault == dnsFailing && d.draw(asker.replica, 0) < 0.6 {
		return nil, true
	}
	if fault == dnsStale {
		at = max(d.since, now-time.Duration(d.draw(asker.replica, 0)*float64(d.maxLag)))
	}
	var others []string
	for _, r := range d.records {
		switch {
		case r.name != asker.name || at < r.from || at >= r.until:
		case fault == dnsPartial && (r.from < d.since || d.draw(asker.replica, r.replica) < 0.2):
			partial = true
		case fault == dnsIncomplete && d.draw(asker.replica, r.replica) < 0.4:
		case fault == dnsHiding && r.side != asker.side:
		case slices.Contains(addrs, r.addr) || slices.Contains(others, r.addr):
		case foreign(r.addr):
			others = append(others, r.addr)
		default:
			addrs = append(addrs, r.addr)
		}
	}
	return append(addrs, others[:min(len(others), max(len(addrs)-1, 0))]...), partial
}

// lifecycleNetwork is a replica's network, with the join name resolved by the simulation.
type lifecycleNetwork struct {
	transport.Network
	sim     *lifecycleSim
	replica *lifecycleReplica
}

// Lookup implements transport.Network. It records each answer that omits a running replica.
func (n lifecycleNetwork) Lookup(ctx context.Context, name string) ([]string, error) {
	if name != ownJoinName && name != strangerJoinName {
		return n.Network.Lookup(ctx, name)
	}
	s, asker := n.sim, n.replica
	s.mu.Lock()
	defer s.mu.Unlock()
	addrs, partial := s.dns.answer(asker.record, s.now(), func(addr string) bool {
		return slices.ContainsFunc(s.all, func(r *lifecycleReplica) bool { return r.stranger != asker.stranger && r.addr() == addr })
	})
	answer := answerRecord{at: s.now(), asker: asker.process, partial: partial}
	for _, r := range s.all {
		switch {
		case r == asker || !r.running():
		case r.stranger != asker.stranger:
			if slices.Contains(addrs, r.addr()) {
				s.ingredients[foreignAnswer[asker.stranger]] = true
			}
		case !slices.Contains(addrs, r.addr()):
			answer.omitted = append(answer.omitted, r.process)
		case !r.stopping:
			answer.shown = append(answer.shown, r.node.ClusterID())
		}
	}
	if len(answer.omitted) > 0 && !asker.stranger {
		s.history.answers = append(s.history.answers, answer)
	}
	return lookupResult(name, addrs, partial)
}

// lookupResult adds the resolver's error to an answer.
func lookupResult(name string, addrs []string, partial bool) ([]string, error) {
	switch {
	case partial:
		return addrs, &net.DNSError{Err: "server misbehaving", Name: name, IsTemporary: true}
	case len(addrs) == 0:
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return addrs, nil
}

// foreignAnswer names the ingredient of an answer that lists a replica of the other
// environment, by whether the stranger asked.
var foreignAnswer = map[bool]string{false: "stranger in an answer", true: "replica in the stranger's answer"}
