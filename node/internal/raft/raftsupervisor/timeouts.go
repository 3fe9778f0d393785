package raftsupervisor

import (
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// heartbeatLease returns how long a leader keeps leading without responses. It is longer
// than the transport's heartbeat interval and shorter than a follower's timeout. Safety does not
// depend on it; see readindex.LeaderVerifier.
func heartbeatLease(timeout time.Duration) time.Duration { return timeout * 3 / 4 }

// stretched returns Timeout, stretched by the current delays.
func (s *Supervisor) stretched() time.Duration { return s.Latency.Stretch(s.Timeout) }

// transferTimeout limits each of the two phases of a leadership transfer. The first can take
// seven round trips, with the requests ahead of it and a new connection.
func (s *Supervisor) transferTimeout() time.Duration { return s.Timeout + 3*s.Latency.Extra() }

// liveConfig changes the configuration of a running raft.
type liveConfig struct {
	mu sync.Mutex
	// private is raft's own configuration. Its API can neither change the leader lease nor make
	// it longer than the heartbeat timeout. If this is nil, the lease stays as it is, and a
	// slow leader steps down sooner.
	private *atomic.Value
}

// privateConfig returns the field conf of a *raft.Raft, or nil if this version of raft keeps its
// configuration in another way.
func privateConfig(r any) *atomic.Value {
	field := reflect.ValueOf(r).Elem().FieldByName("conf")
	if !field.IsValid() || field.Type() != reflect.TypeFor[atomic.Value]() {
		return nil
	}
	conf := (*atomic.Value)(field.Addr().UnsafePointer())
	if _, ok := conf.Load().(raft.Config); !ok {
		return nil
	}
	return conf
}

// UpdateTimeouts applies the current delays to raft's timeouts.
func (s *Supervisor) UpdateTimeouts() {
	if inst := s.Instance.Load(); inst != nil {
		s.reconfigure(inst, nil)
		syncutil.Notify(inst.slowed)
	}
}

// reconfigure sets the timeouts that suit raft's state and the current delays. It also makes the
// given change, if any.
func (s *Supervisor) reconfigure(inst *Instance, change func(*raft.ReloadableConfig)) {
	inst.config.mu.Lock()
	defer inst.config.mu.Unlock()
	cfg, leads := inst.Raft.ReloadableConfig(), inst.Raft.State() == raft.Leader
	// A pre-vote that comes too early does no harm, so these timeouts get only half of the stretch.
	cfg.ElectionTimeout = s.Timeout + s.Latency.Extra()/2
	cfg.HeartbeatTimeout = cfg.ElectionTimeout
	if leads {
		// On a leader, HeartbeatTimeout sets the heartbeat interval, and ElectionTimeout limits a transfer.
		cfg.HeartbeatTimeout, cfg.ElectionTimeout = s.Timeout, s.transferTimeout()
	}
	if change != nil {
		change(&cfg)
	}
	if private := inst.config.private; private != nil {
		all := private.Load().(raft.Config) // see privateConfig
		if all.LeaderLeaseTimeout = heartbeatLease(s.Timeout); leads {
			all.LeaderLeaseTimeout += s.Latency.Limit // enforceLease applies the actual one
			all.HeartbeatTimeout, all.ElectionTimeout, all.TrailingLogs = cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.TrailingLogs
		}
		if private.Store(all); leads {
			return // ReloadConfig would refuse that lease
		}
	}
	if err := inst.Raft.ReloadConfig(cfg); err != nil {
		s.Log.Error("cannot change the configuration of raft", "err", err)
	}
}

// enforceLease makes a leader step down when no majority has responded for the stretched lease,
// until the instance has stopped. Raft's own check would run before a busy process has read the
// responses, and before it has noticed that it is busy.
func (s *Supervisor) enforceLease(inst *Instance) {
	var (
		term  uint64
		began time.Time // when this node was first seen to lead in term
	)
	left := func() time.Duration {
		return s.Latency.Stretch(heartbeatLease(s.Timeout)) - min(time.Since(began), inst.Transport.WithoutMajorityFor(s.Voters()))
	}
	for {
		changed, now := s.Changes.Wait(), inst.Raft.CurrentTerm()
		var check <-chan time.Time
		if inst.Raft.State() == raft.Leader {
			if now != term {
				term, began = now, time.Now()
			}
			if left() <= 0 {
				if s.Latency.Refresh(); left() <= 0 {
					inst.Transport.StepDown(term)
				}
			}
			check = time.After(max(left(), s.Timeout/50))
		}
		select {
		case <-check:
		case <-inst.Transport.Responded.Wait(): // postpones check, which would wake an idle process
		case <-changed:
		case <-inst.stopped:
			return
		}
	}
}

// connectInterval is how often a voter of a slow cluster checks its connections to the others.
const connectInterval = 10 * time.Second

// An election has too few responses to measure the delay, and if the timeouts returned to normal, no
// response would arrive in time. So they stay stretched while the leader is unknown, and once it
// has been silent for holdAfter. A leader does the same when its majority is silent, and every node
// after a change of leader.
const holdAfter = 2 * time.Second

// prepareElection shortens the failover of a slow cluster, until the instance has stopped. It
// connects a voter to the others in advance, and keeps the timeouts stretched. It also makes raft
// notice a silent leader after one heartbeat timeout, where raft's random timer takes up to three.
func (s *Supervisor) prepareElection(inst *Instance) {
	var term uint64
	for connected := (time.Time{}); ; {
		changed, before := s.Changes.Wait(), term
		if term = inst.Raft.CurrentTerm(); term != before || s.Leader() == "" {
			s.Latency.LeaderChanging()
		}
		var check <-chan time.Time
		if s.Latency.Slow() {
			wait := inst.Raft.ReloadableConfig().HeartbeatTimeout
			if leader := s.Leader(); leader != "" && leader != s.ID && slices.Contains(s.Voters(), s.ID) {
				if wait -= time.Since(inst.Raft.LastContact()); wait <= 0 {
					s.reconfigure(inst, nil)
					s.reconfigure(inst, func(c *raft.ReloadableConfig) { c.HeartbeatTimeout-- }) // a lower timeout makes raft check at once
					wait = s.Timeout
				} else if time.Since(connected) > connectInterval {
					connected = time.Now()
					go inst.Transport.Connect(slices.DeleteFunc(slices.Clone(s.Servers()), func(v raft.Server) bool {
						return v.Suffrage != raft.Voter || string(v.ID) == s.ID
					}))
				}
			}
			silent := s.LeaderlessFor()
			if s.Leader() == s.ID {
				silent = inst.Transport.WithoutMajorityFor(s.Voters())
			}
			if s.Leader() == "" || silent > holdAfter || s.Latency.Inherited() > 0 {
				s.Latency.Hold()
			}
			check = time.After(min(wait, holdAfter/2))
		}
		select {
		case <-check:
		case <-changed:
		case <-inst.slowed:
		case <-inst.stopped:
			return
		}
	}
}
