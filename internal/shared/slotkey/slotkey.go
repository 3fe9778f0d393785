// Package slotkey names the leases of a key that admits several holders. Each holder has a slot,
// and the lease of slot 2 of the key "export" has the key "export#2". The format is replicated
// state.
package slotkey

import (
	"fmt"
	"strconv"
	"strings"
)

// MaxLimit is the most slots that a key can have.
const MaxLimit = 1000

// CheckLimit returns an error unless a user may ask for n holders of a key.
func CheckLimit(n int) error {
	if n < 1 || n > MaxLimit {
		return fmt.Errorf("limit is %d: it must be between 1 and %d", n, MaxLimit)
	}
	return nil
}

// MaxSuffixBytes is the most that Join adds to a key.
const MaxSuffixBytes = len("#999")

// Join returns the key of a slot's lease.
func Join(key string, slot int) string { return key + "#" + strconv.Itoa(slot) }

// Split is the inverse of Join. It returns leaseKey, 0 and false if leaseKey does not have that
// form. An ordinary key can have the form too.
func Split(leaseKey string) (key string, slot int, ok bool) {
	key, digits, found := strings.CutLast(leaseKey, "#")
	if !found || key == "" {
		return leaseKey, 0, false
	}
	slot, err := strconv.Atoi(digits)
	if err != nil || slot < 0 || slot >= MaxLimit || strconv.Itoa(slot) != digits {
		return leaseKey, 0, false
	}
	return key, slot, true
}
