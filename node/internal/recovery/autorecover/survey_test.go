package autorecover

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

const later = "c.2.500.r"

func voters(ids string) map[string]string {
	m := map[string]string{}
	for id := range strings.FieldsSeq(ids) {
		m[id] = ""
	}
	return m
}

// fixture is a survey by a: a and b are left of five voters, e is empty, and x is silent.
type fixture struct {
	Survey
	a, b, e *nodepb.SurveyReply
	x       *Response
}

func newFixture() (f fixture) {
	add := func(id, cluster string) *nodepb.SurveyReply {
		n := &nodepb.SurveyReply{
			NodeId: id, Addr: id, ClusterId: cluster, Confirmed: cluster, AutoRecoverMs: 45_000, Answer: []string{"a", "b", "e"}, Listed: true, NoQuorum: true,
			CoverageKnown: true, Replacement: cluster == "", Log: &nodepb.SurvivorLog{LastTerm: 2, LastIndex: 9, Term: 2, MayVote: true, Voters: voters("a b x y z")},
		}
		f.Responses = append(f.Responses, Response{Addr: id, Node: n})
		return n
	}
	f.a, f.b, f.e = add("a", "c"), add("b", "c"), add("e", "")
	f.Responses = append(f.Responses, Response{Addr: "x", Err: errors.New("timeout")})
	f.Self, f.x = f.a, &f.Responses[3]
	return f
}

type testCase[T any] struct {
	edit func(fixture)
	want T
}

func silence(f fixture) { f.Responses[1] = Response{Addr: "b", Err: errors.New("timeout")} }

func TestObstacle(t *testing.T) {
	majority := func(f fixture) { f.a.Log.Voters, f.b.Log.Voters = voters("a b x"), voters("a b x") }
	for name, tc := range map[string]testCase[string]{
		"none":                   {func(fixture) {}, "<nil>"},
		"own lookup":             {func(f fixture) { f.a.LookupError = "SERVFAIL" }, "a cannot resolve"},
		"peer's lookup":          {func(f fixture) { f.e.LookupError = "SERVFAIL" }, "e cannot resolve"},
		"not listed":             {func(f fixture) { f.a.Listed = false }, "do not list node a"},
		"silent":                 {silence, "list b, which does not respond"},
		"no setting":             {func(f fixture) { f.e.AutoRecoverMs = 0 }, "without --auto-recover"},
		"lost without it":        {func(f fixture) { f.b.LackSetting = []string{"x"} }, "lost node x"},
		"empty with its ID":      {func(f fixture) { f.a.LackSetting = []string{"e"} }, "lost node e"},
		"restarted with it":      {func(f fixture) { f.a.LackSetting = []string{"b"} }, "<nil>"},
		"coverage unknown":       {func(f fixture) { f.a.CoverageKnown, f.b.CoverageKnown = false, false }, "lost nodes may"},
		"other answer":           {func(f fixture) { f.e.Answer = []string{"e"} }, "resolve to [e]"},
		"stopping":               {func(f fixture) { f.b.Leaving = true }, "b is stopping"},
		"leader":                 {func(f fixture) { f.b.NoQuorum = false }, "b has a leader"},
		"other cluster":          {func(f fixture) { f.b.ClusterId = "d" }, "different clusters"},
		"dead later generation":  {func(f fixture) { f.b.ClusterId = later }, "<nil>"},
		"unlisted voter":         {func(f fixture) { f.x.Node = &nodepb.SurveyReply{NodeId: "x", ClusterId: "c"} }, "still runs"},
		"unlisted generation":    {func(f fixture) { f.x.Node = &nodepb.SurveyReply{NodeId: "x", ClusterId: later} }, "still runs"},
		"frozen voter":           {func(f fixture) { f.x.Stalled = true }, "accepts connections"},
		"empty at its address":   {func(f fixture) { f.x.Node = &nodepb.SurveyReply{NodeId: "x"} }, "<nil>"},
		"address reused":         {func(f fixture) { f.x.Node = &nodepb.SurveyReply{NodeId: "q", ClusterId: "d"} }, "<nil>"},
		"second address":         {func(f fixture) { f.x.Node = f.b }, "<nil>"},
		"majority":               {majority, "2 of 3 voters are running"},
		"outdated majority":      {func(f fixture) { f.a.Log.Voters, f.b.Log.LastIndex = voters("a b x"), 10 }, "<nil>"},
		"not admitted yet":       {func(f fixture) { majority(f); f.b.Log.MayVote = false }, "<nil>"},
		"voter's other data dir": {func(f fixture) { majority(f); f.a.Log.Voters["b"], f.b.Log.Voters["b"] = "old", "old" }, "<nil>"},
		"all are ready":          {func(f fixture) { f.e.Replacement = false }, "filtered by health"},
	} {
		f := newFixture()
		tc.edit(f)
		if got := fmt.Sprint(f.Obstacle()); !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestObstacle_Returning(t *testing.T) {
	for name, tc := range map[string]testCase[bool]{
		"a member stops":                  {func(f fixture) { f.b.Leaving = true }, true},
		"a rival has lost":                {func(f fixture) { f.e.ClusterId, f.e.Leaving = "rival", true }, false},
		"a member lacks the setting":      {func(f fixture) { f.b.AutoRecoverMs = 0 }, true},
		"an empty node lacks the setting": {func(f fixture) { f.e.AutoRecoverMs, f.e.Answer = 0, nil }, false},
	} {
		f := newFixture()
		f.Returning = true
		if tc.edit(f); f.Obstacle() != nil != tc.want {
			t.Errorf("%s: %v", name, f.Obstacle())
		}
	}
}

func TestBestSurvivor(t *testing.T) {
	for name, tc := range map[string]testCase[string]{
		"tie":                  {func(fixture) {}, "a"},
		"learner":              {func(f fixture) { f.b.Log.LastIndex, f.b.Log.Voters = 10, voters("x") }, "b"},
		"term before index":    {func(f fixture) { f.b.Log.LastTerm, f.a.Log.LastIndex = 3, 99 }, "b"},
		"generation first":     {func(f fixture) { f.b.Log.Floor, f.a.Log.LastTerm = 500, 99 }, "b"},
		"joiner without state": {func(f fixture) { f.a.ClusterId, f.a.Log = later, &nodepb.SurvivorLog{} }, "b"},
	} {
		f := newFixture()
		tc.edit(f)
		refuses := CheckLog(&nodepb.RecoveryAttempt{Log: f.a.Log, Index: 1000, Term: 1000}, f.b.Log) != nil
		if got := f.Survivors()[0].NodeId; got != tc.want || refuses != (got == "b") {
			t.Errorf("%s: the best is %s, want %s; b refuses a: %v", name, got, tc.want, refuses)
		}
	}
}

func TestNewAttempt_ExceedsEverySurvivor(t *testing.T) {
	f := newFixture()
	f.b.ClusterId, f.b.Confirmed, f.b.Log.Term, f.b.Log.LastIndex, f.e.AutoRecoverMs = "c.3.9000000000000000.r", later, 900, 1<<30, 90_000
	a := f.NewAttempt(fsm.NewState().View(), f.a.Log, time.Unix(1, 0), time.Time{})
	if recovery.Floor(a.ClusterId) <= 9e15 || a.Term <= 900 || a.Index <= 1<<30 || a.Generation.YieldsTo != later || a.WaitMs != 90_000 {
		t.Error(a)
	}
}

func TestOutcome(t *testing.T) {
	for name, tc := range map[string]testCase[Outcome]{
		"open":                {func(f fixture) { f.b.PromisedTo = later }, Undecided},
		"silent and listed":   {silence, Undecided},
		"abandoned":           {func(fixture) {}, Abandoned},
		"committed":           {func(f fixture) { f.b.ClusterId = later }, Committed},
		"known to a joiner":   {func(f fixture) { silence(f); f.e.ClusterId = later }, Committed},
		"replaced":            {func(f fixture) { f.b.Directory = "new" }, InitiatorGone},
		"frozen and delisted": {func(f fixture) { f.b.NodeId, f.x.Stalled = "q", true }, Undecided},
	} {
		f := newFixture()
		tc.edit(f)
		if got := f.Outcome(&nodepb.RecoveryAttempt{ClusterId: later, Generation: &nodepb.Generation{RecoveredBy: "b"}}); got != tc.want {
			t.Errorf("%s: got %d, want %d", name, got, tc.want)
		}
	}
}

func TestObjections(t *testing.T) {
	for name, tc := range map[string]testCase[bool]{
		"none":                   {func(fixture) {}, false},
		"silent":                 {silence, false},
		"another answer":         {func(f fixture) { f.b.Answer = []string{"b"} }, false},
		"open promise":           {func(f fixture) { f.b.PromisedTo = later }, true},
		"later generation":       {func(f fixture) { f.b.ClusterId, f.b.Continuous = later, true }, true},
		"earlier one has served": {func(f fixture) { f.a.ClusterId, f.b.Continuous = later, true }, true},
		"rival without a quorum": {func(f fixture) { f.b.ClusterId = "d" }, false},
		"rival with a leader":    {func(f fixture) { f.b.ClusterId, f.b.NoQuorum, f.b.Continuous = "d", false, true }, true},
		"starting rival":         {func(f fixture) { f.b.ClusterId, f.b.NoQuorum = "d", false }, true},
	} {
		lasts := tc.want && name != "starting rival"
		for then, next := range map[string]testCase[bool]{
			"responds":        {func(fixture) {}, false},
			"is silent":       {silence, lasts},
			"is unlisted":     {func(f fixture) { silence(f); f.a.Answer = []string{"a"} }, false},
			"is not resolved": {func(f fixture) { silence(f); f.a.Answer, f.a.LookupError = nil, "SERVFAIL" }, lasts},
		} {
			objections := Objections{}
			for i, step := range []testCase[bool]{tc, next} {
				f := newFixture()
				f.a.Answer = append(f.a.Answer, "x") // a silent address hides no objection
				step.edit(f)
				if err := objections.Update(f.Survey, false); (err != nil) != step.want {
					t.Errorf("%s, then b %s: survey %d gives %v", name, then, i, err)
				}
			}
		}
	}
}

func TestRecent(t *testing.T) {
	c, saved := Continuity{Dir: &datadir.Dir{Root: t.TempDir()}}, time.Unix(1e9, 0)
	c.Set()
	c.Refresh(saved)
	for wait, limit := range map[time.Duration]time.Duration{0: 15 * time.Second, MinWait: 15 * time.Second, time.Hour: 25 * time.Second} {
		for age := -time.Second; age < time.Minute; age += time.Second {
			if got := c.Recent(wait, saved.Add(age)); got != (age >= 0 && age < limit) {
				t.Errorf("with a wait of %v: %v after %v", wait, got, age)
			}
		}
	}
}

func TestOverruling(t *testing.T) {
	for name, tc := range map[string]testCase[string]{
		"same generation":      {func(f fixture) { f.b.Continuous = true }, ""},
		"later, provisional":   {func(f fixture) { f.b.ClusterId = later }, ""},
		"later has granted":    {func(f fixture) { f.b.ClusterId, f.b.Confirmed = "c.3.600.r", later }, "b"},
		"earlier":              {func(f fixture) { f.a.ClusterId = later }, ""},
		"earlier has resumed":  {func(f fixture) { f.a.ClusterId, f.b.Continuous = later, true }, "b"},
		"but this has granted": {func(f fixture) { f.a.ClusterId, f.a.Confirmed, f.b.Continuous = later, later, true }, ""},
	} {
		f := newFixture()
		tc.edit(f)
		if got := f.Overruling().GetNodeId(); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestWaitRestarts(t *testing.T) {
	start := time.Unix(1, 0)
	for name, tc := range map[string]testCase[time.Duration]{
		"no change":   {func(fixture) {}, 20 * time.Second},
		"a promise":   {func(f fixture) { f.b.PromisedTo = later }, 20 * time.Second},
		"a violation": {func(f fixture) { f.b.NoQuorum = false }, 0},
		"an entry":    {func(f fixture) { f.b.Log.LastIndex++ }, 0},
		"a restart":   {func(f fixture) { f.e.Boot++ }, 0},
		"a leader":    {func(f fixture) { f.e.LeaderSurveys++ }, 0},
		"a new node":  {func(f fixture) { f.e.Directory = "new" }, 0},
	} {
		var timer Timer
		var got time.Duration
		for i := range time.Duration(3) {
			f := newFixture()
			if i == 1 {
				tc.edit(f)
			}
			got = timer.Observe(f.Obstacle() == nil, f.Fingerprint(), start.Add(i*10*time.Second))
		}
		if got != tc.want {
			t.Errorf("%s: waited %v, want %v", name, got, tc.want)
		}
		if got := timer.Observe(true, newFixture().Fingerprint(), start.Add(time.Hour)); got != 0 {
			t.Errorf("%s: a pause counts as %v", name, got)
		}
	}
}

func TestReserveStep(t *testing.T) {
	provisional := func(f fixture) { f.e.Reserve.ClusterId, f.e.Reserve.Log.Floor = later, 500 }
	for name, tc := range map[string]testCase[[2]ReserveStep]{ // for a and e
		"better than the survivors":   {func(fixture) {}, [2]ReserveStep{NoStep, Reinstate}},
		"no better":                   {edit: func(f fixture) { f.b.Log.LastIndex = 10 }},
		"a is catching up":            {func(f fixture) { f.a.Log.MayVote = false }, [2]ReserveStep{Vacate, NoStep}},
		"it has given way to them":    {edit: func(f fixture) { provisional(f); f.b.Continuous = true }},
		"they have only returned":     {provisional, [2]ReserveStep{NoStep, Reinstate}},
		"it is two generations ahead": {func(f fixture) { provisional(f); f.b.Continuous, f.e.Reserve.Confirmed = true, "c.2.400.r" }, [2]ReserveStep{NoStep, Reinstate}},
		"another cluster":             {edit: func(f fixture) { f.e.Reserve.ClusterId = "d" }},
		"silent":                      {edit: silence},
		"leader":                      {edit: func(f fixture) { f.b.NoQuorum = false }},
		"promise":                     {edit: func(f fixture) { f.b.PromisedTo = later }},
		"unlisted winner":             {edit: func(f fixture) { f.x.Node = &nodepb.SurveyReply{NodeId: "x", ClusterId: later} }},
		"equal reserves":              {func(f fixture) { f.a.ClusterId, f.a.Reserve = "", f.e.Reserve }, [2]ReserveStep{Reinstate, NoStep}},
	} {
		f := newFixture()
		f.e.Reserve = &nodepb.Reserve{ClusterId: "c", Confirmed: "c", Log: &nodepb.SurvivorLog{LastTerm: 2, LastIndex: 10}}
		tc.edit(f)
		got := [2]ReserveStep{f.ReserveStep(), Survey{Self: f.e, Responses: f.Responses}.ReserveStep()}
		if got != tc.want || got != [2]ReserveStep{} && f.Obstacle() == nil {
			t.Errorf("%s: steps %v, want %v; obstacle %v", name, got, tc.want, f.Obstacle())
		}
	}
}

func TestSubstitute(t *testing.T) {
	for name, tc := range map[string]testCase[string]{
		"the worst log":        {func(f fixture) { f.b.Log.LastIndex++ }, "a"},
		"both serve":           {func(f fixture) { f.a.OtherTraffic, f.b.OtherTraffic = true, true }, "b"},
		"only b serves":        {func(f fixture) { f.b.OtherTraffic = true }, "a"},
		"only a has the state": {func(f fixture) { f.b.OtherTraffic, f.a.Log.LastIndex = true, 10 }, ""},
		"a restarts in place":  {func(f fixture) { f.b.OtherTraffic, f.a.Log.LastIndex, f.a.RestartsInPlace = true, 10, true }, "a"},
		"a replacement":        {func(f fixture) { f.e.Replacement = true }, ""},
		"another obstacle":     {silence, ""},
		"never listed":         {func(f fixture) { f.a.ListedVoters = []string{"b"} }, ""},
	} {
		f := newFixture()
		f.e.Replacement, f.a.ListedVoters = false, []string{"b", "x"}
		if tc.edit(f); f.Substitute().GetNodeId() != tc.want {
			t.Errorf("%s: %v, want %q", name, f.Substitute(), tc.want)
		}
	}
}

func TestObserveComplete(t *testing.T) {
	const s = time.Second
	for _, tc := range []struct {
		edit     func(fixture)
		at, want time.Duration
	}{
		{silence, 2 * s, 10 * s},
		{silence, 8 * s, 0},
		{func(f fixture) { f.a.Listed = false }, 2 * s, 0},
		{func(f fixture) { silence(f); f.a.Answer = []string{"a", "b"} }, 2 * s, 0},
	} {
		var timer Timer
		f, start := newFixture(), time.Now()
		timer.ObserveComplete(f.Survey, start)
		tc.edit(f)
		timer.ObserveComplete(f.Survey, start.Add(tc.at))
		if got := timer.ObserveComplete(newFixture().Survey, start.Add(10*s)); got != tc.want {
			t.Errorf("%v after %v at %v, want %v", got, f.CheckComplete(), tc.at, tc.want)
		}
	}
}
