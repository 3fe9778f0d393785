package api

import (
	"fmt"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/shared/workercode"
)

// Limits on the artifacts of one node that no worker refers to.
const (
	maxUnusedUploads = 4096
	maxUnusedBytes   = 1 << 30
)

// admitUpload refuses an upload that would take the store over a limit.
func (c *call) admitUpload(d artifact.Digest, size int64, stored map[artifact.Digest]int64) error {
	referenced := workercode.Referenced(c.node.View())
	count, total := 0, int64(0)
	for other, n := range stored {
		if !referenced[other.String()] {
			count++
			total += n
		}
	}
	if referenced[d.String()] || count < maxUnusedUploads && total+size <= maxUnusedBytes {
		return nil
	}
	if err := c.node.ReadyErr(); err != nil { // the replica may not have its workers yet
		return notReadyError(err, fmt.Sprintf("this node cannot tell whether it has room for the upload: %v", err))
	}
	return fsm.Errorf(fsm.CodeOverloaded, "no room for the upload: this node stores %d uploads (%d MiB) that no worker uses, and the limit is %d uploads or %d MiB; "+
		"create workers from them, or retry when they expire, about %.0f minutes after they were uploaded",
		count, total>>20, maxUnusedUploads, maxUnusedBytes>>20, worker.ArtifactGrace.Minutes())
}
