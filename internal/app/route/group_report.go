package route

import (
	"time"

	"github.com/miwnode/miwnode/internal/shared/attention"
)

// This file tells operators about shards that differ between replicas, or have changed.

const (
	// disagreementGrace is how long replicas may disagree before that is reported.
	disagreementGrace = 2 * time.Second

	disagreementSummary = "replicas disagree about the shards of the group, and refuse requests for the IDs that would move"
)

// findings is the Group's attention.Source.
func (g *Group) findings(attention.Facts) []attention.Finding {
	switch a := g.agreement.Load(); {
	case a.resharded != nil:
		detail := g.r.c.ID() + " serves none of the group, because " + a.resharded.Error()
		return []attention.Finding{{Kind: attention.Refused, Key: g.name, Detail: detail}}
	case a.refuses && time.Since(a.since) >= disagreementGrace:
		return []attention.Finding{attention.Failed(g.name, disagreementSummary, a.describe(), 0)}
	}
	return nil
}
