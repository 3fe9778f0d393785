package protocol

import (
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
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

// ServerAddress returns a member's address in the raft configuration: its node ID and, unless
// directory is empty, the ID of the data directory with which it was admitted. Only a process on
// that directory counts as the member. A node ID can have had several directories, and the others
// lack entries that the member has acknowledged.
func ServerAddress(id, directory string) raft.ServerAddress {
	if directory == "" {
		return raft.ServerAddress(id)
	}
	return raft.ServerAddress(id + "/" + directory)
}

// ParseServerAddress is the inverse of ServerAddress.
func ParseServerAddress(addr raft.ServerAddress) (id, directory string) {
	id, directory, _ = strings.Cut(string(addr), "/")
	return id, directory
}

// DirectoryOf returns the data directory to which id is bound in servers, or "".
func DirectoryOf(servers []raft.Server, id string) (directory string) {
	if i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id }); i >= 0 {
		_, directory = ParseServerAddress(servers[i].Address)
	}
	return directory
}

// CheckDirectory returns an error if node id is bound to a data directory other than got.
func CheckDirectory(id, bound, got string) error {
	if bound == "" || bound == got {
		return nil
	}
	return fsm.Errorf(fsm.CodePermissionDenied, "node %s has joined with another data directory since this one was in use: "+
		"start it on that directory, or on an empty one", id)
}

// MayVote reports whether id is a voter, or the cluster is so small that any node may soon have to
// take a vote.
func MayVote(servers []raft.Server, id string) bool { return len(servers) <= 5 || IsVoter(servers, id) }
