package schedule

import (
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func TestDescriber_ParsesEachExpressionOnce(t *testing.T) {
	var d Describer
	utc, berlin := &fsm.ScheduleState{Expression: "@daily", Zone: "UTC"}, &fsm.ScheduleState{Expression: "@daily", Zone: "Europe/Berlin"}
	first := d.expression(utc, 2)
	if e := d.expression(berlin, 2); !e.is("@daily", "Europe/Berlin") {
		t.Errorf("got %q in %s", e.text, e.zone)
	}
	if d.expression(utc, 2) != first {
		t.Error("it was parsed again")
	}
	if d.expression(&fsm.ScheduleState{Expression: "@sometimes"}, 2) != nil {
		t.Error("an invalid expression was accepted")
	}
}

func TestDescriber_ForgetsEditedExpressions(t *testing.T) {
	var d Describer
	for i := range 1000 {
		d.expression(&fsm.ScheduleState{Expression: fmt.Sprintf("@every %ds", i+1)}, 10)
		if len(d.parsed) > 20 {
			t.Fatalf("it keeps %d expressions for 10 records", len(d.parsed))
		}
	}
}
