package readindex_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/lease/readindex"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// fakeVoters responds to term requests through the test's function.
type fakeVoters struct {
	*fakecluster.Node
	mu     sync.Mutex
	asked  map[string]int
	delays latency.Meter
	ask    func(ctx context.Context, voter string, nth int) (term uint64, err error)
}

func (f *fakeVoters) Call(ctx context.Context, voter string, m transport.Method, _, resp proto.Message) error {
	f.mu.Lock()
	f.asked[voter]++
	nth := f.asked[voter]
	f.mu.Unlock()
	term, err := f.ask(ctx, voter, nth)
	if err != nil {
		return err
	}
	resp.(*nodepb.TermReply).Term = term
	return nil
}

func (f *fakeVoters) count(voter string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.asked[voter]
}

// newVerifierFixture returns a verifier for n0, the leader of term 1 among n voters that
// respond through ask.
func newVerifierFixture(t *testing.T, n int, ask func(ctx context.Context, voter string, nth int) (uint64, error)) (*readindex.LeaderVerifier, *fakecluster.Cluster, *fakeVoters) {
	c := &fakecluster.Cluster{T: t, Cuts: map[[2]string]bool{}}
	for i := range n {
		c.AddNode(i, 1)
	}
	v := &fakeVoters{Node: c.Nodes[0], asked: map[string]int{}, ask: ask}
	verifier := readindex.NewLeaderVerifier(protocol.Config{Self: protocol.Self{NodeID: "n0"}, Timing: fakecluster.Timing, Clock: c.Nodes[0].Clock, Raft: c.Nodes[0], Peers: v, Latency: &v.delays})
	c.Nodes[0].LeaderTerm, c.Nodes[0].Serves, c.Nodes[0].RaftTerm = 1, true, 1
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = verifier.Run(ctx) })
	t.Cleanup(func() { cancel(); wg.Wait() })
	return verifier, c, v
}

func agreed(context.Context, string, int) (uint64, error) { return 1, nil }

func hang(ctx context.Context) (uint64, error) { <-ctx.Done(); return 0, context.Cause(ctx) }

// A single voter makes no calls.
func TestLeaderVerifier_SingleVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, v := newVerifierFixture(t, 1, agreed)
		if err := verifier.Verify(t.Context(), 1); err != nil {
			t.Errorf("Verify: %v", err)
		}
		if n := v.count("n0"); n != 0 {
			t.Errorf("the only voter asked itself over the network %d times", n)
		}
	})
}

// Rounds in close succession ask only a majority, and the others once one of those fails.
func TestLeaderVerifier_BusyLeaderAsksAMajority(t *testing.T) {
	for delay, fail := range map[time.Duration]func(context.Context) (uint64, error){
		6 * time.Millisecond: hang,
		time.Millisecond:     func(context.Context) (uint64, error) { return 0, errors.New("connection reset") },
	} {
		synctest.Test(t, func(t *testing.T) {
			verifier, _, v := newVerifierFixture(t, 3, func(ctx context.Context, voter string, nth int) (uint64, error) {
				if voter == "n2" {
					time.Sleep(time.Millisecond)
				} else if nth > 10 {
					return fail(ctx)
				}
				return 1, nil
			})
			var began time.Time
			for round := range 11 {
				if round < 10 {
					time.Sleep(2 * time.Millisecond)
				}
				began = time.Now()
				if err := verifier.Verify(t.Context(), 1); err != nil {
					t.Fatal(err)
				}
			}
			if n, took := v.count("n2"), time.Since(began); n != 2 || took != delay {
				t.Errorf("the slower voter was asked %d times, and the last round took %v; want 2 and %v", n, took, delay)
			}
		})
	}
}

// A hung voter causes no delay while a majority responds.
func TestLeaderVerifier_HungVoterCostsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, v := newVerifierFixture(t, 3, func(ctx context.Context, voter string, _ int) (uint64, error) {
			if voter == "n2" {
				return hang(ctx)
			}
			return 1, nil
		})
		began := time.Now()
		for range 1000 {
			if err := verifier.Verify(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
		}
		if d := time.Since(began); d != 0 {
			t.Errorf("1000 proofs took %v, want no time", d)
		}
		if n := v.count("n2"); n != 1 {
			t.Errorf("the hung voter was asked %d times at once, want 1", n)
		}
	})
}

// Without a majority, the round times out.
func TestLeaderVerifier_NoMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, _ := newVerifierFixture(t, 5, func(ctx context.Context, voter string, _ int) (uint64, error) {
			if voter == "n1" {
				return 1, nil
			}
			return hang(ctx)
		})
		began := time.Now()
		if err := verifier.Verify(t.Context(), 1); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("Verify: %v, want ErrNoQuorum", err)
		}
		if d := time.Since(began); d != 300*time.Millisecond {
			t.Errorf("took %v, want the raft timeout, 300ms", d)
		}
	})
}

// One higher term fails the round at once, even if other voters hang.
func TestLeaderVerifier_HigherTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, _ := newVerifierFixture(t, 5, func(ctx context.Context, voter string, _ int) (uint64, error) {
			if voter == "n4" {
				return 2, nil
			}
			return hang(ctx)
		})
		began := time.Now()
		if err := verifier.Verify(t.Context(), 1); !errors.Is(err, fsm.ErrNotReady) {
			t.Errorf("Verify: %v, want ErrNotReady", err)
		}
		if d := time.Since(began); d != 0 {
			t.Errorf("took %v, want no time", d)
		}
	})
}

// Voters that are still in an older term do not count toward the majority.
func TestLeaderVerifier_OlderTermDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, _ := newVerifierFixture(t, 3, func(context.Context, string, int) (uint64, error) { return 0, nil })
		if err := verifier.Verify(t.Context(), 1); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("Verify: %v, want ErrNoQuorum", err)
		}
	})
}

// A response to an earlier round does not count for a later one, even if it arrives during it.
// raft.VerifyLeader gets this wrong.
func TestLeaderVerifier_OldResponsesDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		verifier, _, v := newVerifierFixture(t, 3, func(ctx context.Context, voter string, nth int) (uint64, error) {
			switch {
			case voter == "n1" && nth == 1:
				return 1, nil // the first round's majority
			case voter == "n2" && nth == 1:
				<-release // asked in the first round, responds in the second
				return 1, nil
			}
			return hang(ctx)
		})
		if err := verifier.Verify(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		// The round can end before n2's request is sent. The next round would then replace it.
		synctest.Wait()
		if n := v.count("n2"); n != 1 {
			t.Fatalf("n2 was asked %d times in the first round, want 1", n)
		}
		got := make(chan error, 1)
		go func() { got <- verifier.Verify(t.Context(), 1) }()
		synctest.Wait()
		close(release)
		if err := <-got; !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("second proof: %v, want ErrNoQuorum: n2's answer is of the first round", err)
		}
	})
}

// In a slow cluster a caller does not wait for the round in progress, and does not use its responses.
func TestLeaderVerifier_OverlappingRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, v := newVerifierFixture(t, 3, func(_ context.Context, _ string, nth int) (uint64, error) {
			time.Sleep(time.Second)
			return uint64(nth), nil // the voters enter term 2 after the first round's queries
		})
		v.delays.Limit = time.Minute
		v.delays.Observe(time.Second)
		first := make(chan error, 1)
		go func() { first <- verifier.Verify(t.Context(), 1) }()
		time.Sleep(time.Millisecond)
		began := time.Now()
		if err := verifier.Verify(t.Context(), 1); !errors.Is(err, fsm.ErrNotReady) || time.Since(began) != time.Second {
			t.Errorf("second proof: %v after %v, want ErrNotReady after 1s", err, time.Since(began))
		}
		if err := <-first; err != nil {
			t.Errorf("first proof: %v", err)
		}
	})
}

// Callers that arrive during a round wait for the next one and share it.
func TestLeaderVerifier_ArrivalDuringARound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, v := newVerifierFixture(t, 3, func(ctx context.Context, _ string, _ int) (uint64, error) {
			select {
			case <-time.After(100 * time.Millisecond):
				return 1, nil
			case <-ctx.Done():
				return 0, context.Cause(ctx)
			}
		})
		began := time.Now()
		var wg sync.WaitGroup
		var mu sync.Mutex
		took := map[time.Duration]int{}
		one := func() {
			if err := verifier.Verify(t.Context(), 1); err != nil {
				t.Error(err)
			}
			mu.Lock()
			took[time.Since(began)]++
			mu.Unlock()
		}
		wg.Go(one)
		synctest.Wait()
		for range 99 {
			wg.Go(one)
		}
		wg.Wait()
		if took[100*time.Millisecond] != 1 || took[200*time.Millisecond] != 99 {
			t.Errorf("proofs by time: %v, want 1 at 100ms and 99 at 200ms", took)
		}
		if n := v.count("n1"); n != 2 {
			t.Errorf("n1 was asked %d times for 100 proofs, want 2", n)
		}
	})
}

// A node that loses leadership during a round fails it, whatever the responses.
func TestLeaderVerifier_DeposedMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c *fakecluster.Cluster
		verifier, c, _ := newVerifierFixture(t, 3, func(ctx context.Context, _ string, _ int) (uint64, error) {
			time.Sleep(50 * time.Millisecond)
			return 1, nil
		})
		got := make(chan error, 1)
		go func() { got <- verifier.Verify(t.Context(), 1) }()
		synctest.Wait()
		c.Depose(c.Nodes[0])
		if err := <-got; !errors.Is(err, fsm.ErrNotReady) {
			t.Errorf("Verify: %v, want ErrNotReady", err)
		}
	})
}

// Leadership in one term does not verify another.
func TestLeaderVerifier_OtherTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, _, _ := newVerifierFixture(t, 1, agreed)
		if err := verifier.Verify(t.Context(), 7); !errors.Is(err, fsm.ErrNotReady) {
			t.Errorf("Verify of term 7 in term 1: %v, want ErrNotReady", err)
		}
	})
}

// The round also fails if leadership is lost at the same instant as the last response arrives.
func TestLeaderVerifier_DeposedWithLastResponse(t *testing.T) {
	for range 50 {
		synctest.Test(t, func(t *testing.T) {
			var c *fakecluster.Cluster
			verifier, c, _ := newVerifierFixture(t, 3, func(context.Context, string, int) (uint64, error) {
				c.Depose(c.Nodes[0])
				return 1, nil
			})
			if err := verifier.Verify(t.Context(), 1); !errors.Is(err, fsm.ErrNotReady) {
				t.Errorf("Verify: %v, want ErrNotReady", err)
			}
		})
	}
}
