package settings

import "fmt"

// shownPerKind is how many messages of one kind are reported in full.
const shownPerKind = 5

// Summary collects errors or notes. Once a kind has had its share of messages, it counts
// the rest, so that a mistake in every workload of a generated file takes a few lines.
type Summary struct {
	List  []error
	Total int // includes those that List leaves out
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

// Add adds a message that is one of a kind.
func (s *Summary) Add(err error) {
	s.Total++
	s.List = append(s.List, err)
}

// Addf adds a message of the given kind.
func (s *Summary) Addf(kind, format string, args ...any) {
	if s.kinds == nil {
		s.kinds = map[string]*repeats{}
	}
	r := s.kinds[kind]
	if r == nil {
		r = new(repeats)
		s.kinds[kind] = r
	}
	s.Total++
	switch r.seen++; {
	case r.seen < shownPerKind:
		s.List = append(s.List, fmt.Errorf(format, args...))
	case r.seen == shownPerKind:
		r.last = fmt.Errorf(format, args...)
		s.List = append(s.List, r)
	}
}

// AddAt adds a message about a line of a file. Its format is its kind.
func (s *Summary) AddAt(path string, line int, format string, args ...any) {
	s.Addf(format, "%s line %d: "+format, append([]any{path, line}, args...)...)
}

// Flatten returns the errors that were combined with errors.Join, or else err itself.
func Flatten(err error) []error {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var all []error
	for _, e := range joined.Unwrap() {
		all = append(all, Flatten(e)...)
	}
	return all
}
