package api

import (
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// The replicated state takes the kind of a holder from a prefix of its name, but the API reserves no
// names. It therefore escapes a name that has such a prefix, and removes the escape from its responses.

const holderEscape = "~"

// execHolder matches the names that "miwnode exec" gives its holders: the prefix of a kind, and then
// a crypto/rand.Text. A field for the kind would make it fail on nodes that do not know the field.
var execHolder = lazyregexp.New(`^[a-z-]+-[A-Z2-7]{26}$`)

// needsEscape reports whether a name has the prefix of a kind after any escapes. Escaping those names
// again keeps all names distinct.
func needsEscape(name string) bool {
	return fsm.HolderKindOf(strings.TrimLeft(name, holderEscape)) != fsm.HolderLock
}

// storedHolder returns the name under which the state knows the holder of an acquire.
func storedHolder(view *fsm.View, key, session, name string) string {
	if !needsEscape(name) || execHolder().MatchString(name) {
		return name
	}
	// An earlier release stored the name as it is, and a repeated acquire must get the same grant.
	if !strings.HasPrefix(name, holderEscape) {
		if _, held := view.Grant(key, session, name); held || view.Waiting(key, session, name) {
			return name
		}
	}
	return holderEscape + name
}

// shownHolder is the inverse of storedHolder.
func shownHolder(stored string) string {
	if needsEscape(stored) {
		return strings.TrimPrefix(stored, holderEscape)
	}
	return stored
}
