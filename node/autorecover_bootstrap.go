package node

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/discovery"
)

// newClusterReason is the reason of the bar that Config.BootstrapGrantDelay sets.
const newClusterReason = "the cluster is new"

func inGrantDelay(v *fsm.View) bool {
	return strings.HasPrefix(v.Cluster().GrantBarReason, newClusterReason)
}

// extendGrantDelay is a leader task. It restarts the grant delay of a new cluster while a listed address
// may belong to the former one. Replicas that return soon can get a cached answer without their
// replacements, and then serve.
func (r *autoRecovery) extendGrantDelay(ctx context.Context, _ uint64) error {
	n, began := r.n, time.Now()
	defer n.holdForGeneration("")
	own := autorecover.OwnAddrs{}
	for last := began; n.cfg.AutoRecover > 0 && inGrantDelay(n.View()) && time.Since(last) < autorecover.ReturnWindow; {
		s, err := r.survey(ctx, false)
		if err != nil {
			return err
		}
		var why string
		if err := own.Check(s, func(addr string) bool { return r.isMemberAddr(ctx, addr) }); err != nil {
			last = time.Now()
			n.sessions.RestartGrantBar()
			if last.Sub(began) > n.View().Cluster().GrantBar {
				why = err.Error()
			}
		}
		n.reportHold("the grant delay of the new cluster keeps restarting", why)
		if syncutil.Sleep(ctx, surveyInterval) != nil {
			return nil
		}
	}
	n.holdForGeneration("")
	<-ctx.Done()
	return nil
}

// isMemberAddr reports whether a member advertises a listed address, or a name for it.
func (r *autoRecovery) isMemberAddr(ctx context.Context, listed string) bool {
	return slices.ContainsFunc(r.members(), func(id string) bool {
		addr, err := r.n.book.Resolve(id)
		return err == nil && r.lists(ctx, discovery.Answer{Addrs: []string{listed}}, addr)
	})
}
