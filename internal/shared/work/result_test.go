package work

import (
	"errors"
	"fmt"
	"testing"
)

func TestEnd_Result(t *testing.T) {
	failure, stall, timeout := errors.New("failure"), errors.New("stall"), errors.New("timeout")
	cancel, drain := errors.New("cancel"), errors.New("drain")
	for name, tc := range map[string]struct {
		end     End
		outcome Outcome
		stop    Stop
		failure error
	}{
		"success":                       {End{}, Succeeded, NotStopped, nil},
		"error":                         {End{Err: failure}, Failed, NotStopped, failure},
		"success after a stall":         {End{Stall: stall, Cancel: stall, Signalled: true}, Stalled, ByCancel, stall},
		"success after the timeout":     {End{Timeout: timeout}, Failed, ByTimeout, timeout},
		"signal after the timeout":      {End{Timeout: timeout, Signalled: true}, Failed, ByTimeout, timeout},
		"lost lease after the timeout":  {End{Timeout: timeout, Cancel: cancel}, Interrupted, ByCancel, nil},
		"success after a signal":        {End{Signalled: true, Drain: drain}, Interrupted, BySignal, nil},
		"success after a cancellation":  {End{Cancel: cancel}, Interrupted, ByCancel, nil},
		"success without a valid lease": {End{Invalid: true}, Interrupted, ByLapse, nil},
		"deadline of the guard":         {End{Err: fmt.Errorf("sh: %w", ErrInterrupted)}, Interrupted, ByLapse, nil},
		"success during a drain":        {End{Drain: drain, Watched: true}, Succeeded, ByDrain, nil},
		"error during a drain":          {End{Drain: drain, Err: failure}, Failed, ByDrain, failure},
		"success after Sleep":           {End{Drain: drain, Woken: true}, Interrupted, ByDrain, nil},
		"error after Sleep":             {End{Drain: drain, Woken: true, Err: failure}, Failed, ByDrain, failure},
		"timeout after Sleep":           {End{Drain: drain, Woken: true, Timeout: timeout}, Failed, ByTimeout, timeout},
		"error after UntilDrain":        {End{Drain: drain, CutShort: true, Err: failure}, Interrupted, ByDrain, nil},
	} {
		r := tc.end.Result()
		if r.Outcome != tc.outcome || r.Stop != tc.stop || r.Failure() != tc.failure {
			t.Errorf("%s: got %+v, want outcome %d, stop %d and failure %v", name, r, tc.outcome, tc.stop, tc.failure)
		}
		if (r.Cause == nil) != (r.Stop == NotStopped) {
			t.Errorf("%s: stop %d has the cause %v", name, r.Stop, r.Cause)
		}
	}
}
