package fsm

import (
	"slices"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Patch returns the command that derives a catalog from c. parts is the result of [NewCatalog] for
// that catalog. Patch returns nil if the command would be too large, or would not save half the bytes.
func (c *Catalog) Patch(parts []*PutCatalog) *PatchCatalog {
	op, rest := &PatchCatalog{Hash: parts[0].Hash, BaseHash: c.Hash}, c.specs
	for _, p := range parts {
		for _, w := range p.Workloads {
			for ; len(rest) > 0 && rest[0].Key < w.Key; rest = rest[1:] {
				op.Removed = append(op.Removed, rest[0].Key)
			}
			known := len(rest) > 0 && rest[0].Key == w.Key
			if !known || !rest[0].equal(w) {
				op.Workloads = append(op.Workloads, w)
			}
			if known {
				rest = rest[1:]
			}
		}
	}
	for i := range rest {
		op.Removed = append(op.Removed, rest[i].Key)
	}
	size := patchSize(op)
	if size > maxPartBytes {
		return nil
	}
	whole := 0
	for _, p := range parts {
		for _, w := range p.Workloads {
			if whole += specSize(w); whole >= 2*size {
				return op
			}
		}
	}
	return nil
}

// equal reports whether w is the wire form of s.
func (s *Spec) equal(w *WorkloadSpec) bool {
	sameLabel := func(a Label, b *fsmpb.Label) bool { return a.Key == b.Key && a.Value == b.Value }
	return s.Key == w.Key && s.DisplayName == w.DisplayName && s.Weight == w.Weight && slices.EqualFunc(s.Labels, w.Labels, sameLabel)
}

func (s *State) patchCatalog(op *PatchCatalog) error {
	next, err := s.patched(op)
	if next == nil {
		return err
	}
	return s.storeParts(next)
}

// patched returns the entry that op stores, or nil if op is refused or the catalog is already
// complete. It changes nothing.
func (s *State) patched(op *PatchCatalog) (*catalogEntry, error) {
	next := s.incompleteCatalog(op.Hash)
	if next == nil {
		return nil, nil
	}
	base, err := s.completeCatalog(op.BaseHash)
	if err != nil {
		return nil, err
	}
	specs, err := base.with(op.Removed, specsOf(op.Workloads))
	if err != nil {
		return nil, err
	}
	var scratch WorkloadSpec
	next.parts = split(specs, func(i int) int { return specSize(specs[i].wire(&scratch)) })
	if err := next.assemble(); err != nil {
		return nil, err
	}
	return next, nil
}

// with returns the workloads of c without the removed ones, and with the changed ones added or
// replaced. Both lists are sorted.
func (c *Catalog) with(removed []string, changed []Spec) ([]Spec, error) {
	specs := make([]Spec, 0, len(c.specs)+len(changed))
	for _, w := range c.specs {
		for ; len(changed) > 0 && changed[0].Key < w.Key; changed = changed[1:] {
			specs = append(specs, changed[0])
		}
		replaced := len(changed) > 0 && changed[0].Key == w.Key
		if len(removed) > 0 && removed[0] == w.Key {
			removed = removed[1:]
		} else if !replaced {
			specs = append(specs, w)
		}
	}
	if len(removed) > 0 {
		return nil, invalid("removed", "has the key %q, which is not in the base", removed[0])
	}
	return append(specs, changed...), nil
}
