package attention

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/fsm"
)

// Source reports the problems of work that one instance declares. It must not block.
type Source func(Facts) []Finding

// Sources is a set of sources. The zero value is empty, and safe for concurrent use.
type Sources struct{ set sync.Map } // keyed by *Source

// Add adds a source until remove is called.
func (s *Sources) Add(source Source) (remove func()) {
	s.set.Store(&source, nil)
	return func() { s.set.Delete(&source) }
}

// Findings returns the findings of all sources.
func (s *Sources) Findings(f Facts) (all []Finding) {
	for source := range s.set.Range {
		all = append(all, (*source.(*Source))(f)...)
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
	return []Finding{{Kind: Refused, Key: key, Detail: "the cluster refused " + what, Quote: e.Message, After: Interval}}
}
