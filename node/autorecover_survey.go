package node

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// joinLookup is a recent answer for the join names. Every node surveys every other, so their
// requests share one.
type joinLookup struct {
	discovery.Answer
	listed bool // the answer includes this node
	at     time.Time
}

func (r *autoRecovery) lastLookup() joinLookup {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lookup
}

// resolve returns an answer that is younger than maxAge, or a new one.
func (r *autoRecovery) resolve(ctx context.Context, maxAge time.Duration) joinLookup {
	if l := r.lastLookup(); time.Since(l.at) < maxAge {
		return l
	}
	n, l := r.n, joinLookup{at: time.Now()}
	// Lookups that were fast enough for the bootstrap must not extend the grant delay.
	l.Answer = n.members.resolver.Resolve(ctx, n.ident.ClusterID() == "" || inGrantDelay(n.View()))
	l.listed = l.Lists(n.Addr()) || r.lists(ctx, l.Answer, n.advertised())
	if ctx.Err() == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.lookup = l
	}
	return l
}

// lists reports whether an answer includes an advertised address, which may be a name.
func (r *autoRecovery) lists(ctx context.Context, a discovery.Answer, addr string) bool {
	if a.Lists(addr) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, discovery.Timeout)
	defer cancel()
	addrs, _ := r.n.cfg.Network.Lookup(ctx, addr)
	return a.Lists(addrs...)
}

// survey queries the listed addresses and those of known peers. leads is set by a new leader.
func (r *autoRecovery) survey(ctx context.Context, leads bool) (s autorecover.Survey, err error) {
	n := r.n
	if s.Self, err = r.describe(ctx, r.resolve(ctx, 0)); err != nil {
		return s, err
	}
	s.Responses = syncutil.Each(distinct(slices.Concat(s.Self.Answer, n.book.Addrs(n.ident.ID))), func(addr string) autorecover.Response {
		if addr == n.Addr() || addr == n.advertised() {
			return autorecover.Response{Addr: addr, Node: s.Self}
		}
		reply := &nodepb.SurveyReply{}
		err := r.call(ctx, discovery.Timeout, addr, protocol.MethodSurvey, &nodepb.SurveyRequest{Leads: leads, ClusterId: s.Self.ClusterId}, reply)
		if errors.Is(err, fsm.ErrInvalidArgument) { // an older release
			var peer transport.Identity
			peer, err = n.identify(ctx, n.trans.Load(), addr)
			reply = &nodepb.SurveyReply{NodeId: peer.NodeID, Boot: peer.Boot, Addr: addr, ClusterId: peer.ClusterID}
		}
		if err != nil {
			_, rejected := errors.AsType[*fsm.Error](err)
			return autorecover.Response{Addr: addr, Err: err, Stalled: rejected || n.members.stalled(ctx, addr, err)}
		}
		return autorecover.Response{Addr: addr, Node: reply}
	})
	if ctx.Err() != nil {
		return s, ctx.Err()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	s.CompleteFor = r.complete.ObserveComplete(s, time.Now())
	return s, nil
}

// call calls a node that may belong to another generation.
func (r *autoRecovery) call(ctx context.Context, timeout time.Duration, addr string, m transport.Method, q, reply proto.Message) error {
	ctx, cancel := context.WithTimeout(ctx, r.n.latency.Stretch(timeout))
	defer cancel()
	err := r.n.callAddr(ctx, addr, "", m, q, reply)
	if e, ok := errors.AsType[*transport.RefusedError](err); ok && e.Refusal == transport.RefusedOtherCluster {
		return r.n.callOtherCluster(ctx, addr, m, q, reply)
	}
	return err
}

func (r *autoRecovery) handleSurvey(ctx context.Context, q *nodepb.SurveyRequest) (*nodepb.SurveyReply, error) {
	if testhook.Of(r.n.cfg.hooks).NoSurveys {
		return nil, fsm.ErrInvalidArgument
	}
	if q.Leads {
		r.leaderSurveys.Add(1)
	}
	d, err := r.describe(ctx, r.resolve(ctx, surveyInterval))
	// This response lets the leader of another cluster serve, so this node must check before it serves.
	if err == nil && q.Leads && (d.NoQuorum || d.ClusterId == "") && !recovery.Related(q.ClusterId, d.ClusterId) {
		err = r.continuity.Clear()
		d.NoQuorum = d.NoQuorum && r.leaderless()
	}
	return d, err
}

// describe returns this node's part of a survey.
func (r *autoRecovery) describe(ctx context.Context, l joinLookup) (_ *nodepb.SurveyReply, err error) {
	if err := r.promising.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer r.promising.Release(1)
	n, id, observed, serving := r.n, r.n.identity(), r.observed.Get(), r.n.servingErr() == nil
	coverage := r.coverage()
	d := &nodepb.SurveyReply{
		NodeId: id.NodeID, Directory: id.Directory, Boot: id.Boot, Addr: id.Addr, ClusterId: id.ClusterID,
		Confirmed: n.generation.LastConfirmed(id.ClusterID, n.View().LastToken()), Reserve: r.reserve.Load(),
		AutoRecoverMs: n.cfg.AutoRecover.Milliseconds(), Answer: l.Addrs, Listed: l.listed,
		NoQuorum: r.leaderless(), LeaderSurveys: r.leaderSurveys.Load(),
		Continuous:  r.continuous(),
		Leaving:     syncutil.IsClosed(n.Closing()) || n.standing() == lifecycle.Lost,
		Replacement: r.replacement && !serving, OtherTraffic: serving && r.otherTraffic.Load(),
		ListedVoters: observed.ListedVoters, SeenFloor: observed.SeenFloor, LackSetting: coverage.Lacking, CoverageKnown: coverage.Known,
		RestartsInPlace: r.inPlace.Load() || testhook.Of(n.cfg.hooks).RestartsInPlace,
	}
	if l.Err != nil {
		d.LookupError = strings.ToValidUTF8(l.Err.Error(), "?")
	}
	if p := r.promise(); p != nil {
		d.PromisedTo, d.Log = p.Attempt.ClusterId, p.Log
	} else if d.NoQuorum {
		d.Log, err = n.raft.DescribeLog()
	}
	return d, err
}
