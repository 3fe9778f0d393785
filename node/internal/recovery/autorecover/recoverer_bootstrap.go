package autorecover

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
)

// NewClusterReason is the reason of the bar that Config.BootstrapGrantDelay sets.
const NewClusterReason = "the cluster is new"

// InGrantDelay reports whether the cluster is new and does not grant yet.
func InGrantDelay(v *fsm.View) bool {
	return strings.HasPrefix(v.Cluster().GrantBarReason, NewClusterReason)
}

// returnWindow is how long a new cluster watches for replicas of the former one. They can miss it for
// one cache time, and it can miss them for another.
const returnWindow = 2*maxCacheAge + maxSilence

// ExtendGrantDelay is a leader task. It restarts the grant delay of a new cluster while a listed node
// belongs to the former one. Replicas that return soon can get a cached answer without their
// replacements, and then serve.
func (r *Recoverer) ExtendGrantDelay(ctx context.Context, _ uint64) error {
	began := time.Now()
	defer r.generation.ReportNotServing("")
	for last := began; r.Cfg.AutoRecover > 0 && InGrantDelay(r.View()) && time.Since(last) < returnWindow; {
		s, err := r.survey(ctx, false)
		if err != nil {
			return err
		}
		var why string
		if err := s.checkOneCluster(); err != nil {
			last = time.Now()
			r.Sessions.RestartGrantBar()
			if last.Sub(began) > r.View().Cluster().GrantBar {
				why = err.Error()
			}
		}
		r.generation.ReportHold("the grant delay of the new cluster keeps restarting", why)
		if syncutil.Sleep(ctx, surveyInterval) != nil {
			return nil
		}
	}
	r.generation.ReportNotServing("")
	<-ctx.Done()
	return nil
}

// CheckLoneWait delays a node with Config.AutoRecover that would bootstrap alone. Its first answers
// may omit a survivor, or a predecessor that is still draining. Only one goroutine may call it.
func (r *Recoverer) CheckLoneWait(ctx context.Context) error {
	if r.Cfg.AutoRecover == 0 || r.Cfg.BootstrapExpect != 1 {
		return nil
	}
	l := r.resolve(ctx, 0)
	why := l.Err
	if why == nil && !l.listed {
		why = discovery.ErrNotListed
	}
	left := MinWait - r.loneWait.Observe(why == nil, fmt.Sprint(l.Addrs), time.Now())
	if left <= 0 {
		return nil
	}
	return fmt.Errorf("with --auto-recover, it bootstraps alone once the join names have listed it, without a change, for %v: %w",
		MinWait, cmp.Or(why, fmt.Errorf("%v are left", left.Round(time.Second))))
}
