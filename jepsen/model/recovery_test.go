package model_test

import (
	"strings"
	"testing"
)

// The scenarios of the recovery model. Numbers are bit masks of nodes.
const (
	staleDNS    = "STOPS=1 RETURNS=1 STALE=15"
	anyCrash    = "STOPS=7 RETURNS=3"
	lateEntries = "STOPS=7 RETURNS=6 LATE=6 STARTS=1"
	threeVoters = "VOTERS=7 STOPS=7 RETURNS=3"
	replacement = "STOPS=3 RETURNS=1 REPLACED=2 JOINS=8"
	olderVoters = threeVoters + " OLDER=3"

	// In these the declaration is false.
	healsInTime   = "VOTERS=7 HIDDEN=3 NET=HEALS JOINS=15"
	leaderHeard   = "VOTERS=7 HIDDEN=3 NET=ONE_WAY"
	votersRespond = "VOTERS=7 HIDDEN=3 NET=WHOLE"
	filteredName  = "VOTERS=7 HIDDEN=7 NET=FILTERED"

	// These let replaced nodes return without reaching their successors.
	missesStopped = " MISSES=STOPPED"
	missesRunning = " MISSES=RUNNING"
)

// Ensures that no failure occurs in any state of any scenario.
func TestRecovery_AllRules(t *testing.T) {
	for _, scenario := range []string{
		staleDNS, anyCrash, lateEntries, threeVoters, replacement, olderVoters,
		healsInTime, leaderHeard, votersRespond, filteredName,
	} {
		t.Run(scenario, func(t *testing.T) {
			holds(t, recovery.check(t, "-O0", define(scenario)...))
		})
	}
}

// Ensures that the assumption on replaced nodes is needed, and that tokens grow without it if the
// successors have stopped.
func TestRecovery_UnreachedSuccessors(t *testing.T) {
	for _, scenario := range []string{threeVoters + missesStopped, threeVoters + missesRunning} {
		t.Run(scenario, func(t *testing.T) { finds(t, "TWO_OWNERS", scenario) })
	}
	for _, scenario := range []string{anyCrash, threeVoters, olderVoters} {
		t.Run("tokens "+scenario, func(t *testing.T) {
			holds(t, recovery.check(t, "-O0", define(scenario+missesStopped+" FIND=LOWER_TOKEN")...))
		})
	}
}

// Ensures that the rules do not hold merely because nothing happens.
func TestRecovery_Reachable(t *testing.T) {
	for _, r := range []struct{ event, scenario string }{
		{"RECOVERY", threeVoters},
		{"SECOND_RECOVERY", lateEntries},
		{"RESUMPTION", threeVoters},
		{"RENEWAL", anyCrash},
		{"GIVING_WAY", healsInTime},
	} {
		t.Run(r.event, func(t *testing.T) { finds(t, r.event, r.scenario) })
	}
}

// Ensures that each condition and rule is needed: without it, a scenario that holds otherwise fails.
func TestRecovery_RuleDropped(t *testing.T) {
	for _, d := range []struct{ rule, drop, scenario, failure string }{
		{"C1", "NO_LOOKUP", staleDNS, "TWO_OWNERS"},
		{"C2", "NO_RESPONSE", staleDNS, "NEEDLESS"},
		{"C3", "NO_LEADER_CHECK", leaderHeard, "NEEDLESS"},
		{"C4", "NO_SILENCE", votersRespond, "NEEDLESS"},
		{"C5", "NO_MINORITY", threeVoters, "NEEDLESS"},
		{"C6", "NO_REPLACEMENT", filteredName, "TWO_OWNERS"},
		{"C7", "NO_COVERAGE", olderVoters + missesStopped, "LOWER_TOKEN"},
		{"1", "NO_WAIT", staleDNS, "TWO_OWNERS"},
		{"1", "NO_RESTART", staleDNS, "TWO_OWNERS"},
		{"2", "NO_PROMISES", lateEntries, "TWO_RECOVERIES"},
		{"3", "VOLATILE", lateEntries, "LOG_LOST"},
		{"4", "REPORT_FIRST", lateEntries, "LOG_LOST"},
		{"4", "NO_ABORT", lateEntries, "LOG_LOST"},
		{"6", "ANY_RELEASE", lateEntries, "LOG_LOST"},
		{"7", "ADOPT_DISCARDS", lateEntries, "LOG_LOST"},
		{"7", "ORPHAN_DISCARDS", lateEntries, "LOG_LOST"},
		{"8", "EARLY_BAR", staleDNS, "TWO_OWNERS"},
		{"9", "NO_FLOOR", threeVoters, "LOWER_TOKEN"},
		{"10", "JOIN_ENDS", healsInTime, "STATE_LOST"},
		{"10", "PROVISIONAL_WINS", healsInTime, "STATE_LOST"},
		{"11", "NO_GIVING_WAY", healsInTime, "TWO_OWNERS"},
		{"11", "ANY_EARLIER", anyCrash, "STATE_LOST"},
		{"12", "START_CONFIRMED", threeVoters, "TWO_OWNERS"},
		{"12", "PROMISER_CONFIRMED", replacement, "OLD_GRANTS"},
		{"12", "RELEASE_CONFIRMS", replacement, "OLD_GRANTS"},
		{"13", "NO_POLL", threeVoters, "TWO_OWNERS"},
		{"13", "WAITS_CONTINUE", staleDNS, "TWO_OWNERS"},
		{"13", "IGNORE_PROMISES", staleDNS, "TWO_OWNERS"},
		{"14", "NO_RETURN_FLOOR", threeVoters + missesStopped, "LOWER_TOKEN"},
		{"15", "FORGETS", threeVoters, "TWO_OWNERS"},
		{"15", "SKIP_SILENT", threeVoters, "TWO_OWNERS"},
		{"15", "NO_RETURN_WAIT", anyCrash, "TWO_OWNERS"},
		{"16", "SAME_GENERATION", anyCrash, "OLD_GRANTS"},
	} {
		t.Run("rule "+d.rule+" "+d.drop, func(t *testing.T) { finds(t, d.failure, d.scenario+" DROP="+d.drop) })
	}
}

// Ensures that the parts that README.md lists as not needed for safety cause no failure when dropped.
func TestRecovery_RuleNotNeeded(t *testing.T) {
	for _, d := range []struct{ drop, scenario string }{
		{"NO_SELF", staleDNS},
		{"NO_SAME_ANSWER", staleDNS},
		{"ANY_ANSWER", staleDNS},
		{"NO_SECOND_POLL", staleDNS},
		{"ATTEMPT_WAITS", replacement},
		{"EARLY_TIMEOUT", lateEntries},
	} {
		t.Run(d.drop, func(t *testing.T) {
			holds(t, recovery.check(t, "-O0", define(d.scenario+" DROP="+d.drop)...))
		})
	}
}

// finds requires that the recovery model reaches the failure or event.
func finds(t *testing.T, name, macros string) {
	t.Helper()
	out := recovery.check(t, "-O0", define(macros+" FIND="+name)...)
	if !strings.Contains(out, "assertion violated  !(found)") {
		t.Errorf("the model should reach %s:\n%s", name, out)
	}
}
