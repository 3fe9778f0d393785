package server

import "fmt"

// shownPerKind is how many messages of one kind are reported in full.
const shownPerKind = 5

// summary collects errors or notes. Once a kind has had its share of messages, it counts
// the rest, so that a mistake in every workload of a generated file takes a few lines.
type summary struct {
	list  []error
	total int
	kinds map[string]*repeats
}

// repeats is the last message of a kind that is shown, with the number of those after it.
type repeats struct {
	seen int
	last error
}

func (r *repeats) Error() string {
	if more := r.seen - shownPerKind; more > 0 {
		return fmt.Sprintf("%v (and %d more of this kind)", r.last, more)
	}
	return r.last.Error()
}

func (r *repeats) Unwrap() error { return r.last }

// add adds a message that is one of a kind.
func (s *summary) add(err error) {
	s.total++
	s.list = append(s.list, err)
}

func (s *summary) addf(kind, format string, args ...any) {
	if s.kinds == nil {
		s.kinds = map[string]*repeats{}
	}
	r := s.kinds[kind]
	if r == nil {
		r = new(repeats)
		s.kinds[kind] = r
	}
	s.total++
	switch r.seen++; {
	case r.seen < shownPerKind:
		s.list = append(s.list, fmt.Errorf(format, args...))
	case r.seen == shownPerKind:
		r.last = fmt.Errorf(format, args...)
		s.list = append(s.list, r)
	}
}

// addAt adds a message about a line of a file. Its format is its kind.
func (s *summary) addAt(path string, line int, format string, args ...any) {
	s.addf(format, "%s line %d: "+format, append([]any{path, line}, args...)...)
}
