package raftstore

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// A stopping node refuses to vote, with the error that the log does not warn about.
func TestGateVotes_WhileStopping(t *testing.T) {
	var admission datadir.Admission
	admission.Record.Store(&datadir.AdmissionRecord{Index: 7})
	err := new(Store).GateVotes(&admission).SetUint64([]byte(voteTermKey), 2)
	if !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("got %v, want %v", err, raft.ErrRaftShutdown)
	}
}
