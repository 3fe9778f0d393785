package attention

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/fsm"
)

// Source reports the problems of work that one instance declares. It must not block.
type Source func(Facts) []Finding

// sources is keyed by instance ID, which reaches the node through any wrapper of coord.Cluster.
var sources = struct {
	sync.Mutex
	of map[string]map[*Source]bool
}{of: map[string]map[*Source]bool{}}

// Register adds a source to the instance until remove is called.
func Register(instance string, s Source) (remove func()) {
	sources.Lock()
	defer sources.Unlock()
	if sources.of[instance] == nil {
		sources.of[instance] = map[*Source]bool{}
	}
	sources.of[instance][&s] = true
	return func() {
		sources.Lock()
		defer sources.Unlock()
		if delete(sources.of[instance], &s); len(sources.of[instance]) == 0 {
			delete(sources.of, instance)
		}
	}
}

// Declared returns the findings of the instance's sources.
func Declared(instance string, f Facts) (all []Finding) {
	sources.Lock()
	list := slices.Collect(maps.Keys(sources.of[instance]))
	sources.Unlock()
	for _, s := range list {
		all = append(all, (*s)(f)...)
	}
	return all
}

// Refusal remembers why the cluster refuses a declaration. The zero value means that it does
// not. It is safe for concurrent use.
type Refusal struct{ err atomic.Pointer[fsm.Error] }

// Note records the result of an attempt to declare, and returns it. An error that is not the
// cluster's answer to the declaration changes nothing.
func (r *Refusal) Note(err error) error {
	if err == nil {
		r.err.Store(nil)
	} else if e, ok := errors.AsType[*fsm.Error](err); ok {
		switch e.Code {
		case fsm.CodeNoQuorum, fsm.CodeUncertain, fsm.CodeNotReady, fsm.CodeSessionExpired, fsm.CodeDraining, fsm.CodeClosing:
		default:
			r.err.Store(e)
		}
	}
	return err
}

// Findings returns the finding for the refusal, if there is one. what names the declaration.
func (r *Refusal) Findings(key, what string) []Finding {
	e := r.err.Load()
	if e == nil {
		return nil
	}
	return []Finding{{Kind: Refused, Key: key, Detail: "the cluster refused " + what + ": " + e.Message, After: Interval}}
}
