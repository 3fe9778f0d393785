package api_test

import (
	"fmt"
	"maps"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestScheduleMetrics_OnlyTheRemovedOnesThatRanLast(t *testing.T) {
	testenv.SkipSlow(t)
	const live, removed = 100, 11_500
	n := startReady(t)
	s := serve(t, n)
	must := func(op fsm.Op) *fsm.Result {
		res, err := n.Propose(t.Context(), op)
		if err != nil || fsm.ResultErr(res) != nil {
			t.Errorf("%T: %v, %v", op, err, res)
		}
		return res
	}
	session, err := n.Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	since := time.Now().Unix() - 10
	// store creates the record of a schedule, with a run or a skip unless outcome is "".
	store := func(name, outcome string) {
		key := fsm.WorkloadKey(fsm.SchedulesGroup, name)
		t.Cleanup(n.Holder().Runs.Claim(key, "test"))
		token := must(&fsm.Acquire{Key: key, SessionId: session, Holder: "test"}).GetToken()
		must(&fsm.DefineSchedule{Name: name, Token: token, Expression: "@every 1s", Zone: "UTC", Since: since})
		claim := &fsm.ClaimSchedule{Name: name, Token: token, Kind: fsmpb.ClaimKind_CLAIM_KIND_DUE, Cursor: since, Due: since + 1}
		switch outcome {
		case fsm.OutcomeStarted:
			must(claim)
			return
		case fsm.OutcomeSkipped:
			claim.Kind, claim.FirstSkipped, claim.Skipped, claim.Reason = fsmpb.ClaimKind_CLAIM_KIND_SKIP, claim.Due, 1, "late"
			must(claim)
		case fsm.OutcomeSucceeded, fsm.OutcomeFailed:
			must(claim)
			must(&fsm.RecordJob{Key: key, Token: token, Outcome: outcome})
		}
		must(&fsm.Release{Key: key, Token: token, SessionId: session})
	}
	want := map[string]int{}
	var declared []fsm.Spec
	for _, batch := range []struct { // in the order of time
		prefix, outcome string
		count, series   int
	}{
		{"live", "", live, 7},
		{"running", fsm.OutcomeStarted, 1, 6},
		{"old", fsm.OutcomeSucceeded, removed - 300, 0},
		{"succeeded", fsm.OutcomeSucceeded, 50, 6},
		{"failed", fsm.OutcomeFailed, 49, 6},
		{"skipped", fsm.OutcomeSkipped, 100, 0},
		{"never-due", "", 100, 0},
	} {
		var wg sync.WaitGroup
		for i := 0; i < batch.count && !t.Failed(); i++ {
			name := fmt.Sprint(batch.prefix, i)
			if batch.series > 0 {
				want[name] = batch.series
			}
			if batch.prefix == "live" {
				declared = append(declared, fsm.Spec{Key: name})
			}
			if wg.Go(func() { store(name, batch.outcome) }); i%500 == 499 {
				wg.Wait()
			}
		}
		wg.Wait()
	}
	hash, parts, _ := fsm.NewCatalog(declared)
	must(parts[0])
	must(&fsm.PutGroup{Group: fsm.SchedulesGroup, CatalogHash: hash})
	if got := n.View().JobCount(); got != live+removed {
		t.Fatalf("there are %d records", got)
	}

	began := time.Now()
	metrics := string(s.call("GET", "/metrics", "").raw)
	took, series := time.Since(began), len(regexp.MustCompile(`(?m)^\w`).FindAllString(metrics, -1))
	t.Logf("%d series and %d bytes in %v", series, len(metrics), took)
	if series > 2000 {
		t.Fatalf("there are %d series of all kinds", series)
	}
	got := map[string]int{}
	for _, m := range regexp.MustCompile(`schedule="([^"]*)"`).FindAllStringSubmatch(metrics, -1) {
		got[m[1]]++
	}
	if !maps.Equal(got, want) {
		t.Errorf("series by schedule:\n got %v\nwant %v", got, want)
	}
}
