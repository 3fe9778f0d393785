package memnet

import "net"

// RunningTimers returns the number of timers that run for the reads and writes of conn.
func (n *Net) RunningTimers(conn net.Conn) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c := conn.(*endpoint)
	for _, w := range []*waiter{&c.reader, &c.writer} {
		if w.timer != nil && w.at != never {
			count++
		}
	}
	return count
}
