package service

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// AwaitedKeys describes the keys of a group that the program supplies after it has declared the group.
type AwaitedKeys struct {
	Group  string
	Prefix string      // of the keys within the group, or ""
	Call   string      // the method that supplies them
	Loaded func() bool // reports whether it has been called
}

// AwaitKeys keeps the replica from beginning to pass its probes while it lacks keys that other replicas
// have. A rollout would otherwise replace the last of those, and stop the work.
func (s *Service) AwaitKeys(k AwaitedKeys) {
	name := strings.TrimSuffix(cmp.Or(k.Prefix, k.Group), "/")
	reason := fmt.Sprintf("other replicas declare keys for %q, and %s has supplied none on %s; to have none, call %[2]s(nil)", name, k.Call, s.Node.ID())
	lacks := func(v *fsm.View) bool { return !k.Loaded() && replicasDeclare(v, k.Group, k.Prefix) }
	var failing atomic.Bool // the last probe has failed for this reason
	s.Node.AddProbeCheck(func(passed bool) error {
		fails := !passed && lacks(s.Cluster.View())
		if failing.Store(fails); fails {
			return fsm.Errorf(fsm.CodeNotReady, "%s", reason)
		}
		return nil
	})
	s.Go(func(ctx context.Context) {
		key := k.Group
		if k.Prefix != "" {
			key = fsm.WorkloadKey(k.Group, k.Prefix)
		}
		var since time.Time // when the probes began to fail
		var warn sync.Once
		defer s.Cluster.AddAttentionSource(func(f attention.Facts) []attention.Finding {
			if !lacks(f.View) || s.Node.ReadyErr() == nil || !failing.Load() {
				since = time.Time{}
				return nil
			}
			if since = cmp.Or(since, time.Now()); time.Since(since) < attention.Grace {
				return nil
			}
			warn.Do(func() { s.Log.Warn("the replica is not ready, because it lacks its keys", "reason", reason) })
			return []attention.Finding{{Kind: attention.Refused, Key: key, Detail: "a replica is not ready, because " + reason}}
		})()
		<-ctx.Done()
	})
}

// replicasDeclare reports whether a replica declares a key of the group that has the prefix.
func replicasDeclare(v *fsm.View, group, prefix string) bool {
	g, ok := v.Group(group)
	if !ok {
		return false
	}
	for w := range g.Workloads(prefix) {
		if !strings.HasPrefix(w.Key, prefix) {
			break
		}
		for m, session := range g.Members() {
			if !session.Client && m.Declares(w.Spec) {
				return true
			}
		}
	}
	return false
}
