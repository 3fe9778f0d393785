package api

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// pageWorkerBytes is the size limit of a page of workers, not counting its last record.
const pageWorkerBytes = 4 << 20

// workers lists the workers that match all filters.
func (c *call) workers() (any, int, error) {
	filter, err := c.workerFilter()
	if err != nil {
		return nil, 0, err
	}
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	name, named := c.query["name"]
	resp := wire.Workers{Revision: view.Revision(), Age: age, Workers: []wire.Worker{}}
	size := 0
	for w := range worker.NewRecordClient(readOnlyView{view}).List(filter) {
		if named && w.Name != name {
			continue
		}
		if n := len(resp.Workers); n == c.limit || size > pageWorkerBytes {
			resp.Next = resp.Workers[n-1].WorkerID
			break
		}
		size += sizeOf(w.Worker)
		resp.Workers = append(resp.Workers, workerOf(view, w))
	}
	return resp, http.StatusOK, nil
}

func (c *call) workerFilter() (worker.Filter, error) {
	f := worker.Filter{After: c.query["after"], Runtime: c.query["runtime"]}
	if state, given := c.query["state"]; given {
		for s := fsm.WorkerLoading; s <= fsm.WorkerFailed; s++ {
			if s.String() == state {
				f.State = s
			}
		}
		if f.State == 0 {
			return f, invalid("state is %q: it must be loading, stopped, running, load_failed or failed", state)
		}
	}
	for _, tag := range c.repeated["tag"] {
		k, v, ok := strings.Cut(tag, "=")
		if !ok || k == "" {
			return f, invalid("tag is %q: it must be key=value", tag)
		}
		if other, twice := f.Tags[k]; twice && other != v {
			return f, invalid("tag %q is given as %q and %q: no worker has both", k, other, v)
		}
		if f.Tags == nil {
			f.Tags = map[string]string{}
		}
		f.Tags[k] = v
	}
	return f, nil
}

// sizeOf estimates the size of a worker in a response.
func sizeOf(w *fsm.Worker) int {
	n := len(w.Name) + len(w.Config)
	for _, s := range w.History {
		n += len(s.Text) + len(s.By)
	}
	for _, a := range w.Args {
		n += len(a)
	}
	for _, l := range w.Env {
		n += len(l.Key) + len(l.Value)
	}
	for _, l := range w.Tags {
		n += len(l.Key) + len(l.Value)
	}
	return n
}

func (c *call) worker() (any, int, error) {
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	w, err := worker.NewRecordClient(readOnlyView{view}).Get(c.r.PathValue("id"))
	if err != nil {
		return nil, 0, err
	}
	resp := workerOf(view, w)
	resp.Revision, resp.Age = view.Revision(), age
	c.setEtag(w.Etag)
	return resp, http.StatusOK, nil
}

func workerOf(view *fsm.View, w worker.Worker) wire.Worker {
	out := wire.Worker{
		WorkerID: w.ID, Name: w.Name, Runtime: w.Runtime, State: w.State.String(),
		StartRequested: w.StartRequested, KeepsRunning: w.KeepsRunning, Switching: w.Switching, Attempts: int(w.Tries), Lacks: w.Lacks,
		InstanceID: w.InstanceID, Token: w.Token, Restart: w.Restart, Args: w.Args, Config: w.Config, Tags: labelsOf(w.Tags),
		StallTimeout: wire.Duration(w.StallTimeout),
		CreatedAt:    timestamp(w.CreatedAt), ChangedAt: timestamp(w.ChangedAt), Etag: w.Etag, History: []wire.WorkerSource{},
	}
	if out.Declared = w.Declared(); out.Declared {
		out.Overrides = view.Overrides(w.Worker)
	}
	if len(w.Env) > 0 {
		out.Env = labelsOf(w.Env)
	}
	src := w.Current
	switch {
	case src == nil:
		src = w.Next
	case w.Next != nil:
		next := sourceOf(w.Next)
		out.Next = &next
	}
	if src != nil {
		out.Source, out.SHA256, out.Size = src.Text, src.SHA256, src.Size
	}
	if e := w.Error; e != nil {
		out.Error = &wire.WorkerError{Type: e.Type, Message: e.Message}
	}
	if f := w.Failing; f != nil {
		out.Failing = &wire.WorkerFailing{
			Count: f.Count, Error: wire.WorkerError{Type: f.Error.Type, Message: f.Error.Message}, NodeID: f.Instance.NodeID, At: timestamp(f.At),
		}
		if f.Next != 0 {
			next := timestamp(f.Next)
			out.Failing.NextTry = &next
		}
	}
	if l, ok := view.Lease(fsm.WorkerKey(w.ID)); ok && w.Token == l.Token {
		out.NodeID = l.Who.NodeID
	}
	if g, ok := view.Group(fsm.WorkersGroup); ok {
		if load, wanted := g.Workload(w.ID); wanted {
			out.Pause = markOf(load.Pause)
		}
	}
	for i := range w.History {
		out.History = append(out.History, sourceOf(&w.History[i]))
	}
	return out
}

func sourceOf(s *fsm.Source) wire.WorkerSource {
	return wire.WorkerSource{Source: s.Text, SHA256: s.SHA256, Size: s.Size, By: s.By, At: timestamp(s.At)}
}

// readOnlyView lets a worker.Client read from one view of the state.
type readOnlyView struct{ view *fsm.View }

func (f readOnlyView) View() *fsm.View { return f.view }

func (f readOnlyView) Submit(context.Context, fsm.Op) (*fsm.Result, error) {
	return nil, fsm.Errorf(fsm.CodeInternal, "a view is read-only")
}

func (c *call) setEtag(etag uint64) {
	c.w.Header().Set("ETag", `"`+strconv.FormatUint(etag, 10)+`"`)
}

// ifMatch returns the etag in the If-Match header, a number with or without quotes. It returns
// 0 if any etag matches.
func (c *call) ifMatch() (uint64, error) {
	values := c.r.Header.Values("If-Match")
	if len(values) == 0 || len(values) == 1 && values[0] == "*" {
		return 0, nil
	}
	text := values[0]
	if n := len(text); n > 2 && text[0] == '"' && text[n-1] == '"' {
		text = text[1 : n-1]
	}
	etag, err := strconv.ParseUint(text, 10, 64)
	if len(values) > 1 || err != nil || etag == 0 {
		return 0, invalid("If-Match is %q: it must be a single etag, a whole number above 0", strings.Join(values, ", "))
	}
	return etag, nil
}
