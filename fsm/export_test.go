package fsm

// ClientBoot returns the node's newest boot that has proposed a command, or 0.
func (v *View) ClientBoot(nodeID string) uint64 {
	if c, ok := v.clients.Get(nodeID); ok {
		return c.boot
	}
	return 0
}
