package coord

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
)

// Judgement is the former name of [Eligibility].
//
// Deprecated: Use [Eligibility].
type Judgement = Eligibility

// None is the instance index that means no instance.
//
// Deprecated: Use [placement.None].
const None = placement.None

// Types of package placement.
//
// Deprecated: Use the type of the same name in package [placement].
type (
	Assigner     = placement.Assigner
	AssignerFunc = placement.AssignerFunc
	Sticky       = placement.Sticky
	Balanced     = placement.Balanced
	Primary      = placement.Primary
	Problem      = placement.Problem
	WorkloadInfo = placement.WorkloadInfo
	InstanceInfo = placement.InstanceInfo
	Assignment   = placement.Assignment
	AssignError  = placement.AssignError
	Move         = placement.Move
	MoveLimits   = placement.MoveLimits
	Cause        = placement.Cause
)

// Causes of moves, most urgent first.
//
// Deprecated: Use the constant of the same name in package [placement].
const (
	CauseOwnerless  = placement.CauseOwnerless
	CauseDraining   = placement.CauseDraining
	CauseUndeclared = placement.CauseUndeclared
	CausePinned     = placement.CausePinned
	CauseRebalance  = placement.CauseRebalance
)

// Place calls a and validates its result.
//
// Deprecated: Use [placement.Place].
func Place(a Assigner, p Problem) (Assignment, error) { return placement.Place(a, p) }

// Moves returns the moves that lead from the current owners to the given
// assignment.
//
// Deprecated: Use [placement.Moves].
func Moves(p Problem, to Assignment, limits MoveLimits) (now, later []Move) {
	return placement.Moves(p, to, limits)
}

// AssignerName returns the name of a.
//
// Deprecated: Use [placement.AssignerName].
func AssignerName(a Assigner) string { return placement.AssignerName(a) }

// AssignerOf returns the built-in assigner with the given name.
//
// Deprecated: Use [placement.AssignerOf].
func AssignerOf(name string) (Assigner, error) { return placement.AssignerOf(name) }

// Timings holds the five conventional lease and heartbeat durations, and three more that are
// needed to validate them. Together they describe one session: [Timings.SessionTTL],
// [Timings.KeepAliveInterval] and [Timings.RestartDelay] return the values to configure.
//
// The first five fields have no default and must be positive. The others may be zero.
//
// Deprecated: A node does not use Timings, and its defaults for short TTLs differ. Set the
// durations in miwnode.Config or node.Config, which are validated when the node is created.
type Timings struct {
	// LeaseTTL is the maximum time that a lease lasts after its last renewal.
	LeaseTTL time.Duration
	// RenewInterval is the time between two renewals of a lease. It is also the delay before a
	// run that returned nil is restarted.
	RenewInterval time.Duration
	// HeartbeatTTL is the maximum time that an instance counts as live after its last
	// heartbeat.
	HeartbeatTTL time.Duration
	// HeartbeatInterval is the time between two heartbeats of an instance.
	HeartbeatInterval time.Duration
	// DrainTimeout is how long a run may continue after its instance starts draining.
	DrainTimeout time.Duration

	// Margin allows for clocks that run at different rates. Defaults to 1 s
	// or a tenth of the session's TTL, whichever is more.
	Margin time.Duration
	// StopBudget is the time between cancelling work and stopping it by force. Defaults to 1
	// s.
	StopBudget time.Duration
	// Election is raft's election timeout. Defaults to 500 ms.
	Election time.Duration
}

// Defaults of Timings.
//
// Deprecated: See [Timings].
const (
	DefaultMargin   = time.Second
	DefaultElection = 500 * time.Millisecond
)

// DefaultTimings returns the timings that a node uses by default.
//
// Deprecated: See [Timings].
func DefaultTimings() Timings {
	return Timings{
		LeaseTTL: 10 * time.Second, RenewInterval: 2 * time.Second,
		HeartbeatTTL: 10 * time.Second, HeartbeatInterval: 2 * time.Second,
		DrainTimeout: 30 * time.Second,
		Margin:       DefaultMargin, StopBudget: DefaultStopBudget, Election: DefaultElection,
	}
}

// SessionTTL returns the TTL of the single session that backs the instance and its leases.
func (t Timings) SessionTTL() time.Duration { return min(t.LeaseTTL, t.HeartbeatTTL) }

// KeepAliveInterval returns the time between two keep-alives of that session.
func (t Timings) KeepAliveInterval() time.Duration { return min(t.RenewInterval, t.HeartbeatInterval) }

// RestartDelay returns the delay before a run that returned nil is restarted.
func (t Timings) RestartDelay() time.Duration { return t.RenewInterval }

// WithDefaults returns t with defaults for Margin, StopBudget and Election if they are zero.
func (t Timings) WithDefaults() Timings {
	t.Margin = cmp.Or(t.Margin, max(DefaultMargin, t.SessionTTL()/10))
	t.StopBudget = cmp.Or(t.StopBudget, DefaultStopBudget)
	t.Election = cmp.Or(t.Election, DefaultElection)
	return t
}

// TimingError describes an invalid field of [Timings] and suggests a valid value.
//
// Deprecated: See [Timings].
type TimingError struct {
	Field  string
	Value  time.Duration
	Why    string
	Remedy time.Duration // a suggested value for Field
	Other  string        // an alternative fix, or ""
}

func (e *TimingError) Error() string {
	s := fmt.Sprintf("%s is %v: %s; try %v", e.Field, e.Value, e.Why, e.Remedy)
	if e.Other != "" {
		s += ", or " + e.Other
	}
	return s
}

// Validate returns all errors in t as an errors.Join of *TimingError.
func (t Timings) Validate() error {
	t = t.WithDefaults()
	var errs []error
	bad := func(field string, value, remedy time.Duration, other, why string, args ...any) {
		errs = append(errs, &TimingError{Field: field, Value: value, Why: fmt.Sprintf(why, args...), Remedy: remedy, Other: other})
	}

	normal := DefaultTimings()
	for _, f := range []struct {
		name             string
		value, remedy    time.Duration
		defaultedIfUnset bool
	}{
		{"LeaseTTL", t.LeaseTTL, normal.LeaseTTL, false},
		{"RenewInterval", t.RenewInterval, normal.RenewInterval, false},
		{"HeartbeatTTL", t.HeartbeatTTL, normal.HeartbeatTTL, false},
		{"HeartbeatInterval", t.HeartbeatInterval, normal.HeartbeatInterval, false},
		{"DrainTimeout", t.DrainTimeout, normal.DrainTimeout, false},
		{"Margin", t.Margin, normal.Margin, true},
		{"StopBudget", t.StopBudget, normal.StopBudget, true},
		{"Election", t.Election, normal.Election, true},
	} {
		if f.value <= 0 {
			bad(f.name, f.value, f.remedy, "", "it must be positive")
		}
	}
	if len(errs) > 0 {
		return errors.Join(errs...) // the checks below assume positive values
	}

	if t.RenewInterval >= t.LeaseTTL {
		bad("RenewInterval", t.RenewInterval, t.LeaseTTL/5, "", "it must be less than LeaseTTL (%v)", t.LeaseTTL)
	}
	if t.HeartbeatInterval >= t.HeartbeatTTL {
		bad("HeartbeatInterval", t.HeartbeatInterval, t.HeartbeatTTL/5, "", "it must be less than HeartbeatTTL (%v)", t.HeartbeatTTL)
	}

	ttl, renew := t.SessionTTL(), t.KeepAliveInterval()
	ttlField := "LeaseTTL"
	if t.HeartbeatTTL < t.LeaseTTL {
		ttlField = "HeartbeatTTL"
	}
	renewField := "RenewInterval"
	if t.HeartbeatInterval < t.RenewInterval {
		renewField = "HeartbeatInterval"
	}
	switch {
	case ttl < MinSessionTTL:
		bad(ttlField, ttl, normal.LeaseTTL, "", "the session's TTL must be between %v and %v", MinSessionTTL, MaxSessionTTL)
	case ttl > MaxSessionTTL:
		bad(ttlField, ttl, MaxSessionTTL, "", "the session's TTL must be between %v and %v", MinSessionTTL, MaxSessionTTL)
	}
	if least := (ttl + 9) / 10; t.Margin < least {
		bad("Margin", t.Margin, least, "", "it must be at least a tenth of the session's TTL (%v)", ttl)
	}
	errs = append(errs, t.checkSize(ttlField, ttl, renewField, renew)...)
	return errors.Join(errs...)
}

// checkSize enforces TTL > renew + margin + stop budget + 2*election, so that a session is
// still valid after one lost keep-alive and one election.
func (t Timings) checkSize(ttlField string, ttl time.Duration, renewField string, renew time.Duration) []error {
	fixed := t.Margin + t.StopBudget + 2*t.Election
	if ttl > renew+fixed {
		return nil
	}
	fault := &TimingError{Why: fmt.Sprintf(
		"the session's TTL (%v) must exceed the keep-alive interval (%v) + Margin (%v) + StopBudget (%v) + 2*Election (%v) = %v",
		ttl, renew, t.Margin, t.StopBudget, 2*t.Election, renew+fixed)}
	lower := ttl - fixed                                            // upper limit of the interval
	longer := roundUp(renew + fixed)                                // a valid TTL with this margin
	both := roundUp((renew + t.StopBudget + 2*t.Election) / 9 * 10) // a valid TTL with a tenth of it as margin
	withMargin := fmt.Sprintf("%s %v with Margin %v", ttlField, both, both/10)
	switch {
	case longer <= MaxSessionTTL && t.Margin >= longer/10:
		fault.Field, fault.Value, fault.Remedy = ttlField, ttl, longer
		if lower > time.Millisecond {
			fault.Other = fmt.Sprintf("%s below %v", renewField, lower)
		}
	case lower > time.Millisecond:
		fault.Field, fault.Value, fault.Remedy = renewField, renew, lower/2
		if both <= MaxSessionTTL {
			fault.Other = withMargin
		}
	case both <= MaxSessionTTL:
		fault.Field, fault.Value, fault.Remedy = ttlField, ttl, both
		fault.Why += fmt.Sprintf(" (and Margin must then be %v)", both/10)
	default: // no TTL is large enough: the largest term must shrink
		fault.Field, fault.Value, fault.Remedy = renewField, renew, DefaultTimings().RenewInterval
		if most := max(renew, t.StopBudget, 2*t.Election); most == t.StopBudget {
			fault.Field, fault.Value, fault.Remedy = "StopBudget", t.StopBudget, DefaultStopBudget
		} else if most == 2*t.Election {
			fault.Field, fault.Value, fault.Remedy = "Election", t.Election, DefaultElection
		}
	}
	return []error{fault}
}

// roundUp returns the smallest multiple of 100 ms that is greater than d.
func roundUp(d time.Duration) time.Duration {
	const step = 100 * time.Millisecond
	return d/step*step + step
}
