package jepsen_test

import (
	"encoding/hex"
	"slices"
	"sync"

	"github.com/miwnode/miwnode/fsm"
)

// replicaSamples holds the views of processes by revision. A hash costs as much as a snapshot
// and is useless alone, so it is computed only once a second process is seen at the same
// revision.
type replicaSamples struct {
	mu sync.Mutex
	at map[uint64][]*replicaSample // guarded by mu
}

// replicaSample is one process's replica at one revision.
type replicaSample struct {
	node, proc string
	view       *fsm.View // nil once it was hashed
}

// add stores a view and returns those that can now be compared.
func (c *replicaSamples) add(node, proc string, v *fsm.View) (compare []replicaSample) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.at == nil {
		c.at = map[uint64][]*replicaSample{}
	}
	all := c.at[v.Revision()]
	if slices.ContainsFunc(all, func(o *replicaSample) bool { return o.proc == proc }) {
		return nil
	}
	all = append(all, &replicaSample{node, proc, v})
	c.at[v.Revision()] = all
	if len(all) < 2 {
		return nil
	}
	for _, o := range all {
		if o.view != nil {
			compare = append(compare, *o)
			o.view = nil
		}
	}
	return compare
}

// sample records the replica of a process and returns its revision.
func (s *simCluster) sample(name string, p *simProcess, v *fsm.View) uint64 {
	if v.Revision() > 0 && !s.r.Dead(p.proc) {
		for _, c := range s.replicas.add(name, p.proc, v) {
			h := c.view.Hash()
			s.r.Sample(c.node, v.Revision(), hex.EncodeToString(h[:8]))
		}
	}
	return v.Revision()
}
