package api

import (
	"cmp"
	"fmt"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/hook/apphook"
	"github.com/miwnode/miwnode/internal/shared/holderkind"
	"github.com/miwnode/miwnode/node"
)

// pauseSingleton returns the handler for pause or resume. It proposes nothing that it can refuse or
// skip, because a pause or resume that the state accepts raises the state version.
func pauseSingleton(paused bool) func(*call) (any, int, error) {
	return withBody(func(c *call, req PauseRequest) (any, int, error) {
		expires, err := millis("expires_in", req.ExpiresIn, maxTimeout)
		op := &fsm.PauseSingleton{Key: req.Key, Paused: paused, By: req.By, Reason: req.Reason, ExpiresInMs: expires}
		if err := cmp.Or(err, fsm.Check(op, fsm.Version)); err != nil {
			return nil, 0, err
		}
		view, _, err := c.readAt(c.context(), node.Linearizable)
		if err == nil {
			err = c.checkSingleton(view, req.Key)
		}
		if err != nil {
			return nil, 0, err
		}
		if !paused && view.Cluster().Version < fsm.Needs(op) {
			return Accepted{Revision: view.Revision()}, http.StatusAccepted, nil
		}
		return c.proposeAndAccept(http.StatusAccepted, op)
	})
}

// checkSingleton also refuses this node's pending Onces, which the state may not show as such.
func (c *call) checkSingleton(view *fsm.View, key string) error {
	if n := apphook.Of(c.node); n != nil && n.AwaitsOnce(key) && view.SingletonPause(key) == nil {
		return fsm.Errorf(fsm.CodeWrongState, "%q is not a singleton: %s", key, holderkind.OnceAdvice)
	}
	return view.CheckSingleton(key)
}

// pausedSingletons returns the paused singletons whose key matches.
func pausedSingletons(view *fsm.View, match func(key string) bool) (all []PausedSingleton) {
	for key, m := range view.PausedSingletons() {
		if match(key) {
			all = append(all, PausedSingleton{Key: key, Reason: m.Reason, By: m.By, At: timestamp(m.At), ExpiresIn: Duration(m.ExpiresIn)})
		}
	}
	return all
}

// whySingleton explains where a singleton runs, or why it does not.
func (c *call) whySingleton() (any, int, error) {
	key := c.query["key"]
	if key == "" {
		return nil, 0, invalid("key is missing: name a singleton")
	}
	view, age, err := c.read()
	if err == nil {
		err = c.checkSingleton(view, key)
	}
	if err != nil {
		return nil, 0, err
	}
	resp := explainSingleton(view, key)
	resp.Age = age
	return resp, http.StatusOK, nil
}

// maxReasons is the length of an explanation from which waiters are only counted.
const maxReasons = 20

func explainSingleton(view *fsm.View, key string) Why {
	why := Why{Revision: view.Revision(), Workload: key, Pause: markOf(view.SingletonPause(key)), Instances: []Judgement{}}
	add := func(format string, args ...any) { why.Because = append(why.Because, fmt.Sprintf(format, args...)) }
	name := func(who *fsm.Identity) string { return cmp.Or(who.Name, who.NodeID) }
	status := fsm.StatusInactive
	if m := why.Pause; m != nil {
		status = fsm.StatusPaused
		add("it was paused at %s by %s: %s", m.At.Format(time.RFC3339), cmp.Or(m.By, "an operator"), cmp.Or(m.Reason, "no reason was given"))
		if m.ExpiresIn > 0 {
			add("the pause expires no earlier than %v after that", m.ExpiresIn)
		}
	}
	for l := range view.LeasesOf(key) {
		switch {
		case l.State == fsm.Barred:
			add("%s is barred until its lock delay or minimum hold ends", l.Key)
			continue
		case l.Stuck != nil:
			status = fsm.StatusStuck
			add("its run on %s was asked to stop and has not returned", name(l.Who))
		case l.State == fsm.Held:
			status = fsm.StatusActive
			add("%s has held %s since revision %d, with token %d", name(l.Who), l.Key, l.AcquiredRevision, l.Token)
		default:
			status = fsm.StatusTransferring
			add("%s was asked to stop at revision %d and has not released %s yet", name(l.Who), l.ChangedRevision, l.Key)
		}
		why.Owner, why.Successor = l.Who.InstanceID, l.Note.To
	}
	// The failure of a worker is only for the role admin, and a client can queue for a worker's key.
	if status == fsm.StatusInactive && !isWorkerKey(key) {
		for _, e := range view.History(fsm.HistoryQuery{Key: key, Limit: 1}) {
			if e.EndReason == fsm.EndReleased && e.Note.Reason != "" {
				status = fsm.StatusFailed
				add("its last run failed on %s: %s", name(e.Who), e.Note.Reason)
			}
		}
	}
	if bar := view.Cluster().GrantBarReason; bar != "" {
		add("%s", bar)
	}
	for w := range view.Waiters(key) {
		if len(why.Because) >= maxReasons {
			add("%d wait for it in all", view.WaiterCount(key))
			break
		}
		if s, live := view.Session(w.SessionID); live && (s.Draining() || s.Cordoned()) {
			add("%s waits for it, but is draining or cordoned", name(s.Identity))
		} else if live {
			add("%s waits for it", name(s.Identity))
		}
	}
	if view.WaiterCount(key) == 0 && lengthOf(view.LeasesOf(key)) == 0 {
		add("nobody waits for it: any replica that declares it is draining, backing off or waiting for a Once")
	}
	why.Status = status.String()
	return why
}
