package node

// DeclineVotes makes the node tell its peers that it is leaving, although it keeps running.
func (n *Node) DeclineVotes() { n.markClosing() }
