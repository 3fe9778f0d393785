package autorecover

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
)

// NewClusterReason is the reason of the bar that Config.BootstrapGrantDelay sets.
const NewClusterReason = "the cluster is new"

func InGrantDelay(v *fsm.View) bool {
	return strings.HasPrefix(v.Cluster().GrantBarReason, NewClusterReason)
}

// ExtendGrantDelay is a leader task. It restarts the grant delay of a new cluster while a listed address
// may belong to the former one. Replicas that return soon can get a cached answer without their
// replacements, and then serve.
func (r *Recoverer) ExtendGrantDelay(ctx context.Context, _ uint64) error {
	began := time.Now()
	defer r.Generation.HoldForGeneration("")
	own := OwnAddrs{}
	for last := began; r.Cfg.AutoRecover > 0 && InGrantDelay(r.View()) && time.Since(last) < ReturnWindow; {
		s, err := r.survey(ctx, false)
		if err != nil {
			return err
		}
		var why string
		if err := own.Check(s, func(addr string) bool { return r.isMemberAddr(ctx, addr) }); err != nil {
			last = time.Now()
			r.Sessions.RestartGrantBar()
			if last.Sub(began) > r.View().Cluster().GrantBar {
				why = err.Error()
			}
		}
		r.Generation.ReportHold("the grant delay of the new cluster keeps restarting", why)
		if syncutil.Sleep(ctx, surveyInterval) != nil {
			return nil
		}
	}
	r.Generation.HoldForGeneration("")
	<-ctx.Done()
	return nil
}

// isMemberAddr reports whether a member advertises a listed address, or a name for it.
func (r *Recoverer) isMemberAddr(ctx context.Context, listed string) bool {
	return slices.ContainsFunc(r.members(), func(id string) bool {
		addr, err := r.Book.Resolve(id)
		return err == nil && r.lists(ctx, discovery.Answer{Addrs: []string{listed}}, addr)
	})
}
