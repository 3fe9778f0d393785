package consensus

import (
	"slices"

	"github.com/hashicorp/raft"
)

// IsMember reports whether id is in servers.
func IsMember(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
}

// IsVoter reports whether id is a voter in servers.
func IsVoter(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id && s.Suffrage == raft.Voter })
}

// IsLearner reports whether id is in servers and has no vote.
func IsLearner(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id && s.Suffrage != raft.Voter })
}
