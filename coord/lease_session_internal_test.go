package coord

import (
	"testing"
	"testing/synctest"
	"time"
)

// validCluster has a session that is valid until a given time.
type validCluster struct {
	Cluster
	until time.Time
}

func (c *validCluster) Trusted(string) time.Duration { return max(0, time.Until(c.until)) }
func (c *validCluster) RenewInterval() time.Duration { return 3 * time.Second }

func TestSession_RenewedBetweenSamplesIsNotOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &validCluster{until: time.Now().Add(time.Second)}
		s := &session{monitor: &sessionMonitor{c: c}, refs: 1}
		s.monitor.mu.Lock()
		s.readValidity()
		c.until = c.until.Add(5 * time.Second)
		s.monitor.mu.Unlock()
		if time.Sleep(2 * time.Second); s.overdue() > 0 {
			t.Error("overdue while it is valid")
		}
		if time.Sleep(5 * time.Second); s.overdue() == 0 {
			t.Error("not overdue a second after its end")
		}
	})
}
