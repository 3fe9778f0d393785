package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/miwnode/miwnode/internal/config/credential"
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

// tokenSet holds the bearer tokens that a handler accepts, each with one role. The zero value
// accepts none. It is safe for concurrent use.
type tokenSet struct {
	mu     sync.RWMutex
	tokens []*acceptedToken
}

type acceptedToken struct {
	sum    [sha256.Size]byte
	role   role
	valid  context.Context // cancelled when the token is removed or changes its role
	remove context.CancelFunc
}

// replace gives each role in lists exactly the listed tokens, and returns the roles that changed.
// A role keeps its previous tokens if it is not in lists, or if it would gain a token that another
// role has too. The error reports the latter, and calls the source of a role's tokens by name.
func (s *tokenSet) replace(lists map[role][]string, name func(role) string) (changed []role, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	previous := map[role]tokenSums{roleAdmin: {}, roleRead: {}, roleClient: {}}
	for _, t := range s.tokens {
		previous[t.role][t.sum] = true
	}
	next := maps.Clone(previous)
	for r, list := range lists {
		next[r] = tokenSums{}
		for _, text := range list {
			next[r][sha256.Sum256([]byte(text))] = true
		}
	}
	// Each round restores a role, and the previous roles share no token, so this ends.
	for sum, roles := sharedToken(next); roles != nil; sum, roles = sharedToken(next) {
		err = errors.Join(err, fmt.Errorf("%s and %s have the same token: give each role its own (miwnode keygen creates one)", name(roles[0]), name(roles[1])))
		for _, r := range roles {
			if !previous[r][sum] {
				next[r] = previous[r]
			}
		}
	}

	s.tokens = slices.DeleteFunc(s.tokens, func(t *acceptedToken) bool {
		if !next[t.role][t.sum] {
			t.remove()
		}
		return t.valid.Err() != nil
	})
	for _, r := range tokenRoles {
		for sum := range next[r] {
			if !previous[r][sum] {
				valid, remove := context.WithCancel(context.Background())
				s.tokens = append(s.tokens, &acceptedToken{sum: sum, role: r, valid: valid, remove: remove})
			}
		}
		if !maps.Equal(previous[r], next[r]) {
			changed = append(changed, r)
		}
	}
	return changed, err
}

// tokenSums is a set of tokens, by their hashes.
type tokenSums map[[sha256.Size]byte]bool

// sharedToken returns a token that several roles have, and those roles, or nil if there is none.
func sharedToken(byRole map[role]tokenSums) (sum [sha256.Size]byte, roles []role) {
	for _, r := range tokenRoles {
		for sum := range byRole[r] {
			roles = slices.DeleteFunc(slices.Clone(tokenRoles), func(other role) bool { return !byRole[other][sum] })
			if len(roles) > 1 {
				return sum, roles
			}
		}
	}
	return sum, nil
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
