package propose

import (
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const RequestIDLifetime = requestIDLifetime

// RequestIDs returns the span of open request IDs and the number of those kept for a retry.
func (p *Proposer) RequestIDs() (span uint64, held int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return uint64(p.window.size()), len(p.retained)
}

func (p *Proposer) SetLimit(limit int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limit = limit
}

// FirstRequest returns the request that forwards op under sequence number 1.
func (p *Proposer) FirstRequest(t *testing.T, op fsm.Op) *nodepb.ProposeRequest {
	cmd := &command{seq: 1, body: mustMarshal(t, fsm.NewCommand(op))}
	p.mu.Lock()
	defer p.mu.Unlock()
	return &nodepb.ProposeRequest{Batch: p.appendProposal(nil, []*command{cmd}), Commands: 1}
}
