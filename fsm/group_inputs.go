package fsm

import (
	"slices"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// This file decides which changes of a group's inputs make a plan outdated.

// raiseInputs records a change of the group's inputs that invalidates every earlier plan.
func (s *State) raiseInputs(g *group) *group { return s.changeInputs(g, false) }

// changeInputs records a change of the group's inputs. A compatible change only adds a member, or
// adds or removes workloads.
func (s *State) changeInputs(g *group, compatible bool) *group {
	g = s.mutableGroup(g)
	g.Inputs++
	if compatible && s.cluster.version >= stateversion.CompatiblePlans {
		g.compatible++
	} else {
		g.compatible = 0
	}
	g.UpdatedRevision, g.UpdatedAt = s.cluster.revision, s.stamp
	s.touchGroup(g)
	return g
}

// raiseInputsFor raises the inputs of every group that a session belongs to.
func (s *State) raiseInputsFor(sess *Session) {
	for _, name := range sess.groups {
		g, _ := s.groups.Get(name)
		s.raiseInputs(g)
	}
}

// acceptsPlan reports whether a plan for the given value of Inputs is still valid.
func (g *group) acceptsPlan(inputs uint64) bool {
	return inputs <= g.Inputs && g.Inputs-inputs <= g.compatible
}

// compatibleWith reports whether the declaration next is that of a new member, or only replaces
// the catalog of m.
func (m *Member) compatibleWith(next *Member) bool {
	replaced := *m
	replaced.CatalogHash = next.CatalogHash
	return m == noMember || m.catalog != nil && next.catalog != nil && replaced.sameDeclaration(next)
}

// compatibleSources reports whether each workload that is in both former and next keeps its weight
// and labels. It scans no workloads if the catalogs and their order are the same.
func compatibleSources(former, next []*source) bool {
	if slices.EqualFunc(former, next, func(a, b *source) bool { return a.Hash == b.Hash }) {
		return true
	}
	positions := make([]int, len(next))
	for was := range specs(former, "") {
		for i, src := range next {
			at := &positions[i]
			for *at < len(src.specs) && src.specs[*at].Key < was.Key {
				*at++
			}
			if *at == len(src.specs) || src.specs[*at].Key != was.Key {
				continue
			}
			if is := &src.specs[*at]; is.Weight != was.Weight || !slices.Equal(is.Labels, was.Labels) {
				return false
			}
			break
		}
	}
	return true
}
