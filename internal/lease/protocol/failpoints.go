package protocol

import (
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/transport"
)

// responseFailpoints are the failpoints before and after the response to an RPC.
type responseFailpoints struct{ before, after failpoint.Name }

var methodFailpoints = map[transport.Method]responseFailpoints{
	MethodPropose:    {failpoint.CommandsAnswer, failpoint.CommandsAnswered},
	MethodKeepAlive:  {failpoint.KeepAliveAnswer, failpoint.KeepAliveAnswered},
	MethodTerm:       {failpoint.TermAnswer, failpoint.TermAnswered},
	MethodReadIndex:  {failpoint.ReadAnswer, failpoint.ReadAnswered},
	MethodCommitment: {failpoint.CommitmentAnswer, failpoint.CommitmentAnswered},
}

// BeforeResponse triggers the failpoint before the response to m.
func BeforeResponse(s *failpoint.Hooks, m transport.Method) error {
	if s.Step == nil {
		return nil
	}
	if of, ok := methodFailpoints[m]; ok {
		return s.Step(of.before)
	}
	return nil
}

// AfterResponse returns the callback that the transport calls after it has sent a response, or
// nil if no failpoint hook is set.
func AfterResponse(s *failpoint.Hooks) func(transport.Method) {
	if s.Step == nil {
		return nil
	}
	return func(m transport.Method) {
		if of, ok := methodFailpoints[m]; ok {
			_ = s.Step(of.after) // too late to fail: the response is sent
		}
	}
}
