package route

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// This file decides which IDs a replica may serve, so that no ID is served from two shards at once.
//
// A replica serves an ID only if the keys of every member map it to the same shard. It judges by a
// state that includes its own declaration, and its keys count until its last request under them has
// ended. Of two replicas that disagree, the one that declared later therefore knows of the other,
// and refuses. The earlier one may lag, or run a release that checks nothing.

// agreement compares the keys of this replica with the others that are in use. It is immutable.
type agreement struct {
	own    *Keys
	others []*Keys   // sorted by name; empty if the replicas agree
	since  time.Time // when they began to disagree
	// established is set if all replicas have agreed on own at some time since this one declared it.
	// That is never true of two replicas with different keys.
	established bool
	// refuses is set if the replicas disagree and the program maps IDs to keys. Other programs may route by
	// keys that keep their meaning, such as the numbers of partitions.
	refuses bool
	// resharded is why this replica serves none of the group, or nil; see checkShards.
	resharded error
}

// mapping is a lease key, and the hash of the ID that was mapped to it. It is part of an envelope.
type mapping struct {
	Key   string
	ID    uint64
	HasID bool // false if the program has named the key
}

// mapID returns the mapping of id by the keys of this replica. Its Key is "" if there are none.
func (a *agreement) mapID(id string) mapping {
	h := hash(id)
	return mapping{Key: a.own.forHash(h), ID: h, HasID: true}
}

// check returns an error if another shard may be serving the ID of m, or may have its checkpoint.
func (a *agreement) check(m mapping) error {
	if !a.refuses {
		return a.resharded
	}
	disputed := !a.established && a.own.has(m.Key)
	if m.HasID {
		disputed = m.differsIn(a.own) || slices.ContainsFunc(a.others, m.differsIn)
	}
	if !disputed {
		return nil
	}
	return fmt.Errorf("the ID may belong to another shard, because %s", a.describe())
}

func (m mapping) differsIn(k *Keys) bool { return k.forHash(m.ID) != m.Key }

// moved reports whether this replica no longer maps the ID of m to its key.
func (a *agreement) moved(m mapping) bool { return m.HasID && m.differsIn(a.own) }

// describe words a disagreement the same on every replica.
func (a *agreement) describe() string {
	names := []string{a.own.name}
	for _, k := range a.others {
		names = append(names, k.name)
	}
	slices.Sort(names)
	return "replicas declare " + strings.Join(names, " and ") + "; finish the deploy or roll it back"
}

// declarations holds the keys of the replicas in a group.
type declarations struct {
	bySession map[string]*Keys
	byCatalog map[string]*Keys // a cache
}

// readDeclarations returns the keys of the members of g.
func readDeclarations(g *fsm.Group, previous declarations) declarations {
	d := declarations{map[string]*Keys{}, map[string]*Keys{}}
	for m, s := range g.Members() {
		if s.Client {
			continue // it gets no requests
		}
		k := cmp.Or(d.byCatalog[m.CatalogHash], previous.byCatalog[m.CatalogHash])
		if k == nil {
			var keys []string
			for w := range g.Workloads("") {
				if m.Declares(w.Spec) {
					keys = append(keys, w.Key)
				}
			}
			k = NewKeys(g.Name, keys)
		}
		d.bySession[s.ID], d.byCatalog[m.CatalogHash] = k, k
	}
	return d
}
