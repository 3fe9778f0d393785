package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/miwnode/miwnode/internal/credential"
)

// ReadToken returns the first token of a token file. The file has one token per line, each of
// at least 16 printable characters. If it has several lines, those that begin with # are
// ignored.
func ReadToken(path string) (string, error) {
	tokens, err := credential.ReadTokens(path)
	if err != nil {
		return "", err
	}
	return tokens[0], nil
}

// errTokenRemoved is the cause with which the requests of a removed token are cancelled.
var errTokenRemoved = errors.New("the request's token was removed from the token file")

// tokenSet holds the bearer tokens that a handler accepts. It is safe for concurrent use.
type tokenSet struct {
	mu     sync.RWMutex
	tokens []*acceptedToken
}

type acceptedToken struct {
	sum    [sha256.Size]byte
	valid  context.Context // cancelled when the token is removed
	remove context.CancelFunc
}

func newTokenSet(tokens ...string) *tokenSet {
	s := new(tokenSet)
	s.replace(tokens)
	return s
}

// replace makes s hold exactly the given tokens, and reports whether that changed it.
func (s *tokenSet) replace(tokens []string) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var next []*acceptedToken
	for _, text := range tokens {
		t := s.find(text)
		if t == nil {
			t, changed = &acceptedToken{sum: sha256.Sum256([]byte(text))}, true
			t.valid, t.remove = context.WithCancel(context.Background())
		}
		next = append(next, t)
	}
	for _, t := range s.tokens {
		if !slices.ContainsFunc(next, func(kept *acceptedToken) bool { return kept.sum == t.sum }) {
			t.remove()
			changed = true
		}
	}
	s.tokens = next
	return changed
}

// find returns the token with the given text, or nil. The caller holds s.mu.
func (s *tokenSet) find(text string) *acceptedToken {
	sum := sha256.Sum256([]byte(text))
	for _, t := range s.tokens {
		if subtle.ConstantTimeCompare(sum[:], t.sum[:]) == 1 {
			return t
		}
	}
	return nil
}

// of returns the token that r carries, or nil if it carries none that is accepted.
func (s *tokenSet) of(r *http.Request) *acceptedToken {
	scheme, text, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.find(strings.TrimSpace(text))
}

// bind returns r with a context that is cancelled when the token is removed, and a function
// that releases it.
func (t *acceptedToken) bind(r *http.Request) (_ *http.Request, release func()) {
	ctx, cancel := context.WithCancelCause(r.Context())
	stop := context.AfterFunc(t.valid, func() { cancel(errTokenRemoved) })
	return r.WithContext(ctx), func() {
		stop()
		cancel(nil)
	}
}
