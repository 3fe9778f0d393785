package harness

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
)

// Loading is one request to a runtime to load a worker's code.
type Loading struct {
	Proc   string        `json:"proc"` // the process (or boot of a node) that loaded it
	Key    string        `json:"key"`
	Source string        `json:"source"`
	Start  time.Duration `json:"start"`
	Stop   time.Duration `json:"stop"` // Never if it was still in progress when the recording ended
	OK     bool          `json:"ok"`   // the load succeeded
}

// Load records the start of a load. The returned function records its result, unless the
// process is dead by then.
func (r *Recorder) Load(l Loading) (over func(ok bool)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.dead[l.Proc] || r.closed {
		return func(bool) {}
	}
	i := len(r.h.Loads)
	l.Start, l.Stop = r.Now(), Never
	r.h.Loads = append(r.h.Loads, l)
	return func(ok bool) {
		r.mu.Lock()
		defer r.mu.Unlock()
		if !r.dead[l.Proc] && !r.closed {
			r.h.Loads[i].Stop, r.h.Loads[i].OK = r.Now(), ok
		}
	}
}

// runtimeMissing is the error type of a worker that no instance can load.
const runtimeMissing = "runtime_missing"

// checkLoadedSource checks that each load result comes from an attempt on the most recently
// requested source that started after the request. The result of an earlier attempt must never
// count. Where loads are not observed, the result must fit the source: an invalid one never
// loads, and no other is rejected as invalid.
func checkLoadedSource(h *History) Verdict {
	if len(h.Loads) == 0 && len(h.Meta.Bounds.Invalid) == 0 {
		return NewVerdict(CheckLoadedSource, 0, nil)
	}
	loads := map[string][]Loading{}
	for _, l := range h.Loads {
		loads[l.Key] = append(loads[l.Key], l)
	}
	var faults []string
	checked := 0
	for _, l := range h.catalog() {
		var ask *Op // the last call that requested a load, or nil if unknown
		source := ""
		for i := range l.changes {
			c := &l.changes[i]
			switch c.events[0] {
			case workerCreated, workerReloading:
				if ask = l.call(c.by); ask == nil {
					source = ""
					continue
				}
				source = cmp.Or(ask.Worker.Source, source)
			case workerLoaded, workerNotLoaded:
				ok := c.events[0] == workerLoaded
				if ask == nil || source == "" || !ok && c.after.Error == runtimeMissing {
					continue
				}
				checked++
				if len(h.Loads) == 0 {
					if invalid := slices.Contains(h.Meta.Bounds.Invalid, source); ok && invalid || !ok && !invalid && c.after.Error == worker.TypeNotExecutable {
						faults = append(faults, fmt.Sprintf("%s: revision %d, %s: source %s was set by %s call %s at %v, but this result belongs to another source",
							l.key, c.revision, c.what(), source, ask.Kind, ask.By, ask.Call))
					}
				} else if !slices.ContainsFunc(loads[l.key], func(x Loading) bool { return x.matches(source, ok, ask.Call, c.seen) }) {
					faults = append(faults, fmt.Sprintf("%s: revision %d, %s: source %s was set by %s call %s at %v, but no load of it had this result by %v",
						l.key, c.revision, c.what(), source, ask.Kind, ask.By, ask.Call, c.seen))
				}
			}
		}
	}
	return NewVerdict(CheckLoadedSource, checked, faults)
}

// matches reports whether x loaded source between from and until with that result. A hung load
// may be reported as failed before it returns.
func (x *Loading) matches(source string, ok bool, from, until time.Duration) bool {
	return x.Source == source && x.OK == ok && x.Start >= from && (x.Stop <= until || !ok && x.Start <= until)
}

// call returns the call named by, or nil.
func (l *workerLifecycle) call(by string) *Op {
	i := slices.IndexFunc(l.calls, func(o Op) bool { return by != "" && o.By == by })
	if i < 0 {
		return nil
	}
	return &l.calls[i]
}
