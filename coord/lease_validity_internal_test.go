package coord

import (
	"testing"
	"time"
)

// Ensures that only validity sampled before the replica applied the revocation counts. A later
// sample may come from a response that overtook the entry.
func TestRevokedUntil(t *testing.T) {
	base := time.Now()
	at := func(s int) time.Time { return base.Add(time.Duration(s) * time.Second) }
	samples := []validitySample{{at(8), 10}, {at(10), 11}, {at(12), 11}, {at(20), 15}}
	for _, c := range []struct {
		revision uint64
		want     time.Time
	}{
		{16, at(20)},
		{15, at(12)},      // the replica was at 15 for the last sample
		{12, at(12)},      // 11 was before 12
		{11, at(8)},       // neither reading at 11 was before 11
		{10, time.Time{}}, // no sample is early enough
		{3, time.Time{}},
	} {
		if got := revokedUntil(samples, c.revision); !got.Equal(c.want) {
			t.Errorf("revision %d: got %v, want %v", c.revision, got.Sub(base), c.want.Sub(base))
		}
	}
	if got := revokedUntil(nil, 5); !got.IsZero() {
		t.Errorf("without readings: %v", got)
	}
}

// Ensures that a session that renews on time always has the minimum validity, and that the
// stop grace is half a margin.
func TestMinValidityAndStopGrace(t *testing.T) {
	for _, c := range []struct{ ttl, enough, grace time.Duration }{
		{10 * time.Second, 4500 * time.Millisecond, 500 * time.Millisecond},
		{2 * time.Second, 900 * time.Millisecond, 100 * time.Millisecond},
		{60 * time.Second, 27 * time.Second, 3 * time.Second},
	} {
		if got := minValidity(c.ttl); got != c.enough {
			t.Errorf("enough(%v) = %v, want %v", c.ttl, got, c.enough)
		}
		if got := stopGrace(c.ttl); got != c.grace {
			t.Errorf("grace(%v) = %v, want %v", c.ttl, got, c.grace)
		}
		const margin, renew = time.Second, 2 * time.Second // the defaults for a TTL of 10 s
		if c.ttl == 10*time.Second && minValidity(c.ttl) > c.ttl-margin-time.Second-renew {
			t.Error("a healthy session has too little")
		}
	}
}
