package core

import (
	"slices"
	"time"
)

// Package node exports these with the same literal values, so that its documentation shows them.
const (
	DefaultSessionTTL    = 10 * time.Second
	DefaultRenewInterval = 2 * time.Second
	DefaultRaftTimeout   = 500 * time.Millisecond
	MaxSessionTTL        = 60 * time.Second
)

const (
	// JoinTimeout limits a request that waits for a write, such as one to join.
	JoinTimeout = 5 * time.Second
	// PollInterval is how often a node checks a condition that has no notification.
	PollInterval = 50 * time.Millisecond
	// ShortPollInterval replaces it where the wait delays a member that starts or stops.
	ShortPollInterval = 5 * time.Millisecond
)

// Limits in raft timeouts.
const (
	// FailTimeouts is how long a member may be unreachable before it counts as failed.
	FailTimeouts = 4
	// ElectionTimeouts is how long a request waits while there is no leader.
	ElectionTimeouts = 5
	// SettleTimeouts is how long a starting member waits for the code of workers, and for voter
	// changes that neither the quorum nor fault tolerance depends on.
	SettleTimeouts = 60
)

// RaftTimeout returns Timing.RaftTimeout, stretched while this process or its peers are slow.
func (c *Core) RaftTimeout() time.Duration { return c.Latency.Stretch(c.Cfg.Timing.RaftTimeout) }

// FailAfter returns how long a member may be unreachable before it counts as failed.
func (c *Core) FailAfter() time.Duration {
	return c.Latency.Stretch(FailTimeouts * c.Cfg.Timing.RaftTimeout)
}

// Latest returns the latest of times, which must not be empty.
func Latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
