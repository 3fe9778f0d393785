package voters

import (
	"cmp"
	"fmt"
	"slices"
)

// Fault is a reason not to count on a voter when another one fails.
type Fault struct {
	Reporter, Voter string
	// Link means that Reporter cannot connect to Voter. Either of them may be the cause.
	Link bool
	// Reason is empty if the condition is also part of a normal restart, and deserves no warning.
	Reason string
}

// Faults are the faults that a node knows of.
type Faults []Fault

// Has reports whether the voter has a fault other than that of a link.
func (fs Faults) Has(voter string) bool {
	return slices.ContainsFunc(fs, func(f Fault) bool { return f.Voter == voter && !f.Link })
}

// Usable returns the size of a subset of voters that have no fault and can all connect to each
// other. Whichever voters fail, those that remain of it can elect a leader if they are a majority.
func (fs Faults) Usable(voters []string) int {
	left := slices.DeleteFunc(slices.Sorted(slices.Values(voters)), fs.Has)
	for {
		broken := map[string]int{}
		for _, f := range fs {
			if slices.Contains(left, f.Reporter) && slices.Contains(left, f.Voter) {
				broken[f.Reporter]++
				broken[f.Voter]++
			}
		}
		if len(broken) == 0 {
			return len(left)
		}
		worst := slices.MaxFunc(left, func(a, b string) int { return cmp.Compare(broken[a], broken[b]) })
		left = slices.DeleteFunc(left, func(id string) bool { return id == worst })
	}
}

// Warnings describes at most one fault of each voter. It omits what self reports elsewhere, and
// links whose failure another fault explains.
func (fs Faults) Warnings(self string, voters []string) (all []string) {
	for _, id := range slices.Sorted(slices.Values(voters)) {
		var texts []string
		for _, f := range fs {
			switch {
			case f.Voter != id || f.Reason == "" || !slices.Contains(voters, f.Reporter):
			case !f.Link && id != self:
				texts = append(texts, fmt.Sprintf("voter %s does not count toward the fault tolerance: %s", id, f.Reason))
			case f.Link && !fs.Has(id) && !fs.Has(f.Reporter):
				texts = append(texts, f.LinkWarning())
			}
		}
		if texts != nil {
			all = append(all, slices.Min(texts))
		}
	}
	return all
}

// LinkWarning describes the fault of a link.
func (f Fault) LinkWarning() string {
	return fmt.Sprintf("voter %s cannot open a connection to voter %s, which an election may need (%s): check the firewalls and the credentials of both", f.Reporter, f.Voter, f.Reason)
}
