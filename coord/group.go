package coord

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// Workload is a named unit of work in a group. One instance at a time runs it.
type Workload struct {
	// Key identifies the workload within its group. Its lease key is <group>/<key>.
	Key string
	// DisplayName is the human-readable name. Defaults to the key.
	DisplayName string
	// Weight is the load relative to other workloads. Defaults to 1.
	Weight float64
	// Labels are metadata for the assigner and for operators.
	Labels map[string]string
}

// Group is a set of workloads distributed over instances. Each instance that may run them
// declares the group with a [Coordinator]. Instances may declare different workloads under the
// same name, as during a rolling deploy. The group then holds their union and assigns each
// workload to an instance that declared it.
type Group struct {
	// Name identifies the group in the cluster. It has at most 128 bytes and no slash, and
	// must not be "miw".
	Name string
	// Workloads are those that this instance can run: at most 10,000, in any order.
	Workloads []Workload
	// Runtimes replaces Workloads for the workers group ([fsm.WorkersGroup]). It lists the
	// runtimes that this instance supports: exec, wasm, func:<name>. The workloads of that
	// group are the workers that should run, which can change at any time.
	Runtimes []string
	// Assigner decides which instance runs which workload. Defaults to Sticky. All instances
	// should use the same one: the planner uses its own Assigner, provided that it is of the
	// kind named in the group's settings.
	Assigner placement.Assigner
	// Rebalance determines how a run is stopped when its workload moves away from a healthy
	// instance. The default, RebalanceImmediate, cancels it immediately. RebalanceGraceful
	// gives it up to the drain timeout to finish, which suits most work.
	Rebalance Rebalance
	// MaxMoves is the maximum number of rebalancing moves in flight. Defaults to a tenth of
	// the group, but at least one. Workloads that have no owner or must leave a draining
	// instance are not counted.
	MaxMoves int
	// Capacity is the maximum sum of weights on this instance. Zero means unlimited.
	Capacity float64
}

// Validate returns all errors in g, joined. Each names the field or workload and its valid
// values.
func (g Group) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	switch {
	case strings.TrimSpace(g.Name) == "":
		bad("Name is blank: it names the group in the cluster")
	case strings.Contains(g.Name, "/"):
		bad("Name is %q: it must not contain a slash, which separates group and workload in lease keys", g.Name)
	case (g.Name == fsm.WorkersGroup) != (len(g.Runtimes) > 0):
		bad("Name is %q: Runtimes must be set for the workers group, and for no other group", g.Name)
	case g.Name == "miw":
		bad("Name is %q: the key prefix miw/ is reserved", g.Name)
	case len(g.Name) > fsm.MaxGroupNameBytes:
		bad("Name has %d bytes: at most %d", len(g.Name), fsm.MaxGroupNameBytes)
	}
	if g.Rebalance > RebalanceGraceful {
		bad("Rebalance is %d: it must be RebalanceImmediate or RebalanceGraceful", g.Rebalance)
	}
	if g.MaxMoves < 0 || g.MaxMoves > fsm.MaxWorkloads {
		bad("MaxMoves is %d: it must be between 1 and %d, or 0 for a tenth of the group", g.MaxMoves, fsm.MaxWorkloads)
	}
	if !(g.Capacity >= 0) || math.IsInf(g.Capacity, 0) {
		bad("Capacity is %v: it must be above 0 and finite, or 0 for unlimited", g.Capacity)
	}
	switch n := len(g.Workloads); {
	case n == 0 && len(g.Runtimes) == 0:
		bad("Workloads is empty: list the workloads that this instance can run")
	case n > 0 && len(g.Runtimes) > 0:
		bad("Workloads and Runtimes are both set: set only one")
	case n > fsm.MaxWorkloads:
		bad("Workloads has %d entries: a group has at most %d; split it in two", n, fsm.MaxWorkloads)
	}
	errs = append(errs, checkWorkloads(g.Workloads)...)
	return errors.Join(errs...)
}

// maxWorkloadErrors limits how many workload errors are listed individually.
const maxWorkloadErrors = 20

func checkWorkloads(workloads []Workload) (errs []error) {
	faults := 0
	bad := func(format string, args ...any) {
		if faults++; faults <= maxWorkloadErrors {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	seen := make(map[string]int, len(workloads))
	for i, w := range workloads {
		if strings.TrimSpace(w.Key) == "" {
			bad("Workloads[%d] has a blank key", i)
			continue
		}
		if first, twice := seen[w.Key]; twice {
			bad("Workloads[%d] has the key %q of Workloads[%d]: keys must be unique", i, w.Key, first)
			continue
		}
		seen[w.Key] = i
		if w.Weight == 0 {
			w.Weight = 1
		}
		if !(w.Weight > 0) || math.IsInf(w.Weight, 0) {
			bad("Weight of workload %q is %v: it must be above 0 and finite, or 0 for the default of 1", w.Key, w.Weight)
			w.Weight = 1
		}
		// fsm performs the remaining checks.
		if _, _, err := fsm.NewCatalog([]fsm.Spec{w.spec()}); err != nil {
			bad("workload %.100q: %s", w.Key, messageOf(err))
		}
	}
	if faults > maxWorkloadErrors {
		errs = append(errs, fmt.Errorf("and %d more workloads are invalid", faults-maxWorkloadErrors))
	}
	return errs
}

// messageOf returns the message of err without its fsm error code.
func messageOf(err error) string {
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		return e.Message
	}
	return err.Error()
}

// workloadFrom converts a workload from the replicated state.
func workloadFrom(s *fsm.Spec) *Workload {
	return &Workload{Key: s.Key, DisplayName: s.DisplayName, Weight: s.Weight, Labels: labelMap(s.Labels)}
}

func (w Workload) spec() fsm.Spec {
	s := fsm.Spec{Key: w.Key, DisplayName: w.DisplayName, Weight: w.Weight}
	for k, v := range w.Labels {
		s.Labels = append(s.Labels, fsm.Label{Key: k, Value: v})
	}
	slices.SortFunc(s.Labels, func(a, b fsm.Label) int { return strings.Compare(a.Key, b.Key) })
	return s
}

// name returns the display name, or the key if there is none.
func (w Workload) name() string {
	if strings.TrimSpace(w.DisplayName) != "" {
		return w.DisplayName
	}
	return w.Key
}

// specs converts the workloads for the replicated state.
func (g Group) specs() []fsm.Spec {
	specs := make([]fsm.Spec, len(g.Workloads))
	for i, w := range g.Workloads {
		specs[i] = w.spec()
	}
	return specs
}

// settings returns the settings with which a join creates the group if it has not been
// configured explicitly.
func (g Group) settings() *fsm.GroupSettings {
	s := &fsm.GroupSettings{Assigner: kindOf(g.Assigner), Rebalance: fsm.RebalanceImmediate, MaxMoves: uint32(g.MaxMoves)}
	if g.Rebalance == RebalanceGraceful {
		s.Rebalance = fsm.RebalanceGraceful
	}
	return s
}

// kindOf returns the name that group settings use for a.
func kindOf(a placement.Assigner) string {
	switch a.(type) {
	case nil, placement.Sticky, *placement.Sticky:
		return fsm.AssignSticky
	case placement.Balanced, *placement.Balanced:
		return fsm.AssignBalanced
	case placement.Primary, *placement.Primary:
		return fsm.AssignPrimary
	}
	return fsm.AssignCustom
}

// assignerFor returns the Assigner that the settings name: own if it is of that kind,
// otherwise the built-in one.
func assignerFor(s fsm.Settings, own placement.Assigner) (placement.Assigner, error) {
	if own != nil && kindOf(own) == s.Assigner {
		return own, nil
	}
	if s.Assigner == fsm.AssignCustom {
		return nil, fsm.Errorf(fsm.CodeWrongState, "the group uses a custom assigner, which this program does not have")
	}
	return placement.AssignerOf(s.Assigner)
}
