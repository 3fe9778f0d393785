package propose

import "time"

const (
	// minGroup is the smallest batch that delays the next one. A few callers never wait.
	minGroup = 16
	// maxGroupDelay limits how long a batch is delayed.
	maxGroupDelay = 2 * time.Millisecond
)

// groupCommit delays the batch that follows a large one. Callers that have just got a result tend
// to send another command at once. If the next batch left without them, the callers would split
// into groups that take turns, and each group would pay for its own log writes and messages.
type groupCommit struct {
	expected int           // commands that the next batch still waits for
	until    time.Duration // when it stops waiting
	timerSet bool          // the sender will wake by itself
}

// completed records that n commands, sent at the given instant, have their results. The next batch
// waits for nearly as many new ones, for at most half the time that these took.
func (g *groupCommit) completed(n int, sent, now time.Duration) {
	if n >= minGroup {
		g.expected, g.until = n-n/8, now+min((now-sent)/2, maxGroupDelay)
	}
}

// arrived records n new commands, and reports whether the sender must be woken.
func (g *groupCommit) arrived(n int) (wake bool) {
	g.expected = max(0, g.expected-n)
	return g.expected == 0 || !g.timerSet
}

// delay reports whether the next batch must wait. If so, the sender must call it again at until.
func (g *groupCommit) delay(now time.Duration) (until time.Duration, ok bool) {
	g.timerSet = g.expected > 0 && now < g.until
	return g.until, g.timerSet
}
