// Package leakcheck fails a test binary that leaves goroutines behind.
package leakcheck

import (
	"time"

	"go.uber.org/goleak"
)

// grace exceeds the longest gossip probe. After shutdown, memberlist lets a probe
// run until its timeout, which is longer than goleak waits.
const grace = 10 * time.Second

// Main is goleak.VerifyTestMain for tests that gossip in real time.
func Main(m goleak.TestingM) { goleak.VerifyTestMain(withGrace{m}) }

type withGrace struct{ goleak.TestingM }

func (m withGrace) Run() int {
	code := m.TestingM.Run()
	for start := time.Now(); code == 0 && time.Since(start) < grace; {
		if goleak.Find() == nil { // it sleeps between its own retries
			break
		}
	}
	return code
}
