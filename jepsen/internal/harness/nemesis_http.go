package harness

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Faults between the Go clients and the nodes. They excuse no delay of a node.
const (
	httpFaultSet = "http"

	faultLoseRequest   = "http-lose-request"
	faultDelayRequest  = "http-delay-request" // it arrives even if the client has given up
	faultRepeatRequest = "http-repeat-request"
	faultLoseResponse  = "http-lose-response"
	faultDelayResponse = "http-delay-response"
	faultCutResponse   = "http-cut-response"
	faultBadGateway    = "http-bad-gateway" // before, while or after the node serves the request
	// faultFailWrite fails the node's write of a response that the client receives in full. Only
	// the simulation can inject it.
	faultFailWrite = "http-fail-write"
)

func IsHTTPFault(name string) bool { return strings.HasPrefix(name, httpFaultSet+"-") }

// httpCluster is a Cluster with Go clients.
type httpCluster interface{ HTTPNetwork() *HTTPNetwork }

// httpFaults returns the faults that both tiers can inject.
func httpFaults() []Fault {
	return []Fault{
		HTTPFault(faultLoseRequest), HTTPFault(faultDelayRequest), HTTPFault(faultRepeatRequest),
		HTTPFault(faultLoseResponse), HTTPFault(faultDelayResponse), HTTPFault(faultCutResponse), HTTPFault(faultBadGateway),
	}
}

// HTTPFault hits the share Step.Amount of the requests of the client Step.Other, or of all
// clients. Step.Jump is its longest delay.
func HTTPFault(name string) Fault {
	on := func(do func(*HTTPNetwork, Step)) func(context.Context, *Nemesis, Step) error {
		return func(_ context.Context, n *Nemesis, s Step) error {
			c, ok := n.C.(httpCluster)
			if !ok {
				return errors.New("this cluster has no Go clients")
			}
			do(c.HTTPNetwork(), s)
			return nil
		}
	}
	return Fault{
		Name: name, Weight: 1, Inject: on((*HTTPNetwork).Inject), Heal: on((*HTTPNetwork).Heal),
		Draw: func(rng *rand.Rand, s *Step) {
			s.Node, s.Other, s.Amount = "", "", 0.1+0.5*rng.Float64()
			if rng.IntN(2) == 0 {
				s.Other, s.Amount = goClientName(rng.IntN(len(goClientTTLs))), 1
			}
			s.Jump = draw(rng, 5*time.Millisecond, 12*time.Millisecond) << rng.IntN(11)
		},
	}
}

// WithHTTPFaults adds a second schedule to steps, in which the HTTP faults among faults occur
// equally often. The faults of the nodes stay as frequent as they are without it.
func WithHTTPFaults(steps []Step, seed int64, faults []Fault, length time.Duration) []Step {
	var sets []FaultSet
	for _, f := range faults {
		if IsHTTPFault(f.Name) {
			sets = append(sets, FaultSet{Faults: []Fault{f}})
		}
	}
	noNodes := []string{"", ""}
	steps = append(steps, BalancedSchedule(^seed, sets, noNodes, length)...)
	slices.SortStableFunc(steps, func(a, b Step) int { return cmp.Compare(a.At, b.At) })
	return steps
}

// SimHTTPFaults returns the HTTP faults of the simulation.
func SimHTTPFaults() []Fault { return append(httpFaults(), HTTPFault(faultFailWrite)) }
