package route

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// Keys maps IDs to the keys of a group by rendezvous hashing. It is immutable.
//
// Applications store data by the result, so the mapping must never change: an ID belongs to the key
// with the highest mix(hash(id) ^ hash(key)), and to the lowest such key if several have it.
type Keys struct {
	leaseKeys []string // sorted
	hashes    []uint64
	numbered  bool   // they are those of miwnode.Shards
	name      string // identifies the set; it is stored, so its format must not change
}

// NewKeys returns the mapping to the given keys of a group, which must be distinct.
func NewKeys(group string, keys []string) *Keys {
	keys = slices.Sorted(slices.Values(keys))
	k := &Keys{leaseKeys: make([]string, len(keys)), hashes: make([]uint64, len(keys)), numbered: len(keys) > 0}
	for i, key := range keys {
		k.leaseKeys[i], k.hashes[i] = fsm.WorkloadKey(group, key), hash(key)
		if k.numbered {
			_, k.numbered = slices.BinarySearch(keys, strconv.Itoa(i))
		}
	}
	if k.numbered {
		k.name = fmt.Sprintf("Shards(%d)", len(keys))
	} else {
		k.name = fmt.Sprintf("%d keys (hash %016x)", len(keys), hash(strings.Join(keys, "\x00")))
	}
	return k
}

func sameKeys(a, b *Keys) bool { return a.name == b.name }

func (k *Keys) has(leaseKey string) bool {
	_, ok := slices.BinarySearch(k.leaseKeys, leaseKey)
	return ok
}

// For returns the lease key of id, or "" if k has no keys.
func (k *Keys) For(id string) string { return k.forHash(hash(id)) }

func (k *Keys) forHash(h uint64) string {
	if len(k.hashes) == 0 {
		return ""
	}
	best, highest := 0, uint64(0)
	for i, keyHash := range k.hashes {
		if score := mix(h ^ keyHash); score > highest {
			best, highest = i, score
		}
	}
	return k.leaseKeys[best]
}

// hash is 64-bit FNV-1a, followed by mix.
func hash(s string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(s) {
		h = (h ^ uint64(s[i])) * 1099511628211
	}
	return mix(h)
}

// mix is one step of SplitMix64.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
