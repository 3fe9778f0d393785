package api

import (
	"cmp"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
)

// statusResponse is the body of GET /v1/status. A slice in Status itself would
// break the programs that compare Status values.
type statusResponse struct {
	wire.Status
	wire.Attention
	Quorum         quorumResponse `json:"quorum"`
	Unavailable    []string       `json:"unavailable_voters,omitempty"`
	Warnings       []string       `json:"warnings"`
	GrantBar       wire.Duration  `json:"grant_bar,omitempty"` // see fsm.Cluster.GrantBar
	GrantBarReason string         `json:"grant_bar_reason,omitempty"`
	Rollback       string         `json:"rollback,omitempty"`
	RollbackReason string         `json:"rollback_reason,omitempty"`

	PausedSingletons []wire.PausedSingleton `json:"paused_singletons,omitempty"`
}

// quorumResponse adds what node.Quorum has as a method, for clients in other languages.
type quorumResponse struct {
	wire.Quorum
	FailureTolerance int `json:"failure_tolerance"`
}

func (c *call) status() (any, int, error) {
	view, age, err := c.readForDiagnosis()
	if err != nil {
		return nil, 0, err
	}
	s := c.node.Status()
	warnings := append([]string{}, c.h.warnings...)
	if warning := c.h.load.warning(); warning != "" {
		warnings = append(warnings, warning)
	}
	warnings = append(warnings, c.node.Warnings()...)
	rollback, rollbackReason := c.node.RollbackStatus()
	var unavailable []string
	if s.Quorum.Alive < s.Quorum.Voters {
		unavailable = c.node.UnavailableVoters()
	}
	quorum := wire.Quorum{Voters: s.Quorum.Voters, Alive: s.Quorum.Alive, OK: s.Quorum.OK}
	cluster := view.Cluster()
	return statusResponse{
		Attention: c.attention(view), Quorum: quorumResponse{quorum, s.Quorum.FailureTolerance()}, Unavailable: unavailable, Warnings: warnings,
		GrantBar: wire.Duration(cluster.GrantBar), GrantBarReason: cluster.GrantBarReason, Rollback: rollback, RollbackReason: rollbackReason,
		PausedSingletons: pausedSingletons(view, func(string) bool { return true }),
		Status: wire.Status{
			Revision: view.Revision(), Age: age,
			NodeID: s.NodeID, InstanceID: s.InstanceID, Boot: s.Boot,
			ClusterID: s.ClusterID, Generation: s.Generation, Version: s.Version,
			Role: string(s.Role), LeaderID: s.LeaderID, Term: s.Term,
			CommitIndex: s.CommitIndex, AppliedIndex: s.AppliedIndex,
			Ready: s.Ready, ReadyReason: s.ReadyReason, Draining: s.Draining, RecoveryWait: s.RecoveryWait,
			LastRecovery: wire.Recovery{At: s.LastRecovery.At.UTC(), NodeID: s.LastRecovery.NodeID, LastLeaderContact: s.LastRecovery.LastLeaderContact.UTC()},
		},
	}, http.StatusOK, nil
}

func (c *call) members() (any, int, error) {
	view, age, err := c.readForDiagnosis()
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Members{Revision: view.Revision(), Age: age, Members: []wire.Member{}}
	for _, m := range c.node.Members() {
		if m.NodeID <= c.query["after"] && c.query["after"] != "" {
			continue
		}
		if len(resp.Members) == c.limit {
			resp.Next = resp.Members[c.limit-1].NodeID
			break
		}
		member := wire.Member{
			NodeID: m.NodeID, Addr: m.Addr, APIAddr: m.APIAddr, Zone: m.Zone, Labels: m.Labels,
			Voter: m.Voter, Leader: m.Leader, Gossip: cmp.Or(m.Gossip, "unknown"), Version: m.Version,
			Lag: m.Lag, Release: m.Release, CertificateExpiresAt: m.CertificateExpiresAt, CertificateExpiring: m.CertificateExpiring,
		}
		if m.LastContact >= 0 {
			d := wire.Duration(m.LastContact.Round(time.Millisecond))
			member.LastContact = &d
		}
		if member.Labels == nil {
			member.Labels = map[string]string{}
		}
		resp.Members = append(resp.Members, member)
	}
	return resp, http.StatusOK, nil
}

// stepDown transfers raft leadership to the given node, or to the most up-to-date voter.
func (c *call) stepDown(req wire.StepDownRequest) (any, int, error) {
	if err := c.node.StepDown(c.context(), req.To); err != nil {
		return nil, 0, err
	}
	return wire.Accepted{Revision: c.node.View().Revision()}, http.StatusAccepted, nil
}

// timestamp converts Unix nanoseconds from the state to a time. 0 gives the zero time.
func timestamp(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}
