package subscription

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// MaxTopics limits a subscription. A learner that watches more subscribes to fsm.AllTopic.
	MaxTopics = 1024
	// minGap is the least time between two requests, so that a burst of watches shares one.
	minGap = 5 * time.Millisecond
	// renewTimeouts is how often, in raft timeouts, a learner subscribes anew. That drops the
	// topics that it no longer watches, and replaces a subscription that the leader has ended.
	renewTimeouts = 30
)

type topicSet map[string]bool

// Subscriber keeps the leader informed of the topics that are watched on this node.
type Subscriber struct {
	cfg     protocol.Config
	learner func() bool
	added   chan struct{} // capacity 1: a topic has got its first watcher

	mu      sync.Mutex
	watched map[string]int // number of watchers by topic
}

// New returns a Subscriber. learner reports whether this node is a learner.
func New(cfg protocol.Config, learner func() bool) *Subscriber {
	return &Subscriber{cfg: cfg, learner: learner, added: make(chan struct{}, 1), watched: make(map[string]int)}
}

// Watch is fsm.Machine.Watch, and also subscribes to the topics.
func (s *Subscriber) Watch(topics ...string) (wake <-chan struct{}, stop func()) {
	wake, unwatch := s.cfg.Machine.Watch(topics...)
	s.count(topics, 1)
	return wake, sync.OnceFunc(func() {
		unwatch()
		s.count(topics, -1)
	})
}

func (s *Subscriber) count(topics []string, delta int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, topic := range topics {
		n := s.watched[topic] + delta
		if n == 0 {
			delete(s.watched, topic)
			continue
		}
		if s.watched[topic] = n; n == 1 && delta > 0 {
			syncutil.Notify(s.added)
		}
	}
}

// topics returns the watched topics, and those of the node's own instance and session.
func (s *Subscriber) topics() topicSet {
	set := topicSet{fsm.InstanceTopic(s.cfg.Self.InstanceID): true}
	if session, ok := s.cfg.Machine.View().NodeSession(s.cfg.Self.NodeID); ok {
		set[fsm.SessionTopic(session.ID)] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(set)+len(s.watched) > MaxTopics || s.watched[fsm.AllTopic] > 0 {
		return topicSet{fsm.AllTopic: true}
	}
	for topic := range s.watched {
		set[topic] = true
	}
	return set
}

// covers reports whether a subscription to set includes every change of other.
func (set topicSet) covers(other topicSet) bool {
	for topic := range other {
		if !set[topic] && !set[fsm.AllTopic] {
			return false
		}
	}
	return true
}

// leadership identifies one term of one leader.
type leadership struct {
	leader string
	term   uint64
}

// Run subscribes whenever this node is a learner, until ctx is done.
func (s *Subscriber) Run(ctx context.Context) error {
	sessionChanged, unwatch := s.cfg.Machine.Watch(fsm.InstanceTopic(s.cfg.Self.InstanceID))
	defer unwatch()
	renew := time.NewTicker(renewTimeouts * s.cfg.Timing.RaftTimeout)
	defer renew.Stop()
	var (
		sent   topicSet // what the leader has, or nil
		sentTo leadership
	)
	for failures := 0; ; {
		changed := s.cfg.Raft.Changed()
		now := leadership{s.cfg.Raft.Leader(), s.cfg.Raft.Term()}
		var added <-chan struct{}
		if now != sentTo {
			sent, sentTo = nil, now
		}
		if now.leader == "" || !s.learner() {
			sent = nil
		} else if want := s.topics(); sent.covers(want) {
			added = s.added
		} else {
			switch err := s.send(ctx, now.leader, want); {
			case err == nil:
				sent, failures = want, 0
			default:
				sent = nil
				failures++
				_ = protocol.WaitRetry(ctx, s.cfg.Clock, s.cfg.Raft, failures) // Sleep checks ctx
			}
			if syncutil.Sleep(ctx, minGap) != nil {
				return nil
			}
			continue
		}
		select {
		case <-added:
		case <-sessionChanged:
		case <-changed:
		case <-renew.C:
			sent = nil
		case <-ctx.Done():
			return nil
		}
	}
}

func (s *Subscriber) send(ctx context.Context, leader string, topics topicSet) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Latency.Stretch(s.cfg.Timing.RaftTimeout))
	defer cancel()
	q := &nodepb.SubscribeRequest{Topics: make([][]byte, 0, len(topics))}
	for topic := range topics {
		q.Topics = append(q.Topics, []byte(topic))
	}
	return s.cfg.Peers.Call(ctx, leader, protocol.MethodSubscribe, q, &nodepb.SubscribeReply{})
}
