// Package snapshothead reads the revision of a snapshot without loading it. Package fsm describes
// the format.
package snapshothead

import (
	"bufio"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

const (
	// Magic begins every snapshot.
	Magic = "MIWSNAP\x01"
	// Size is the length of the magic and the state version, which precede the records.
	Size = len(Magic) + 4
)

// Revision returns the revision in the first record, and consumes nothing. It reports false if
// the buffer of r does not begin with such a record.
func Revision(r *bufio.Reader) (uint64, bool) {
	b, _ := r.Peek(r.Size()) // a small snapshot ends earlier
	if len(b) < Size || string(b[:len(Magic)]) != Magic {
		return 0, false
	}
	var first fsmpb.Record
	if data, n := protowire.ConsumeBytes(b[Size:]); n < 0 || proto.Unmarshal(data, &first) != nil {
		return 0, false
	}
	return first.GetCluster().GetRevision(), first.GetCluster() != nil
}
