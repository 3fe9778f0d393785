package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

const (
	// maxBackups is how many backups a handler streams at a time.
	maxBackups = 2
	// backupChunk is how much the client must accept within each writeTimeout.
	backupChunk = 64 << 10
)

// backup streams a backup. It has no deadline unless the request sets one.
func (c *call) backup() (any, int, error) {
	// A backup holds session secrets, so it gets the cross-origin check of a write.
	asWrite := *c.r
	asWrite.Method = http.MethodPost
	if err := c.h.checkOrigin(&asWrite); err != nil {
		return nil, 0, err
	}
	select {
	case c.h.backups <- struct{}{}:
		defer func() { <-c.h.backups }()
	default:
		return nil, 0, fsm.Errorf(fsm.CodeOverloaded, "this node is already sending %d backups: retry later, or use another node", maxBackups)
	}
	// The transfer may take long, but the wait for a leader must not.
	ctx, cancel := context.WithTimeout(c.context(), defaultTimeout)
	defer cancel()
	if _, _, err := c.node.Read(ctx, node.Linearizable); err != nil {
		return nil, 0, err
	}

	w := &backupWriter{c: c, rc: http.NewResponseController(c.w)}
	err := c.node.Backup(c.context(), w)
	switch {
	case err == nil:
		_ = w.rc.SetWriteDeadline(time.Now().Add(writeTimeout)) // for the final chunk
		return nil, 0, nil
	case !w.started && fsm.CodeOf(err) == fsm.CodeInternal && c.context().Err() == nil:
		return nil, 0, fsm.Errorf(fsm.CodeInternal, "backup failed: %v", err)
	case !w.started:
		return nil, 0, err
	}
	// The status has been sent, so only a broken response can report the failure.
	// The deadline breaks it even under middleware that recovers from the panic.
	c.h.log.Warn("backup aborted", "error", err)
	_ = w.rc.Flush()
	_ = w.rc.SetWriteDeadline(time.Now().Add(-time.Second))
	panic(http.ErrAbortHandler)
}

// backupWriter sends the response header with the first byte, so that an earlier
// failure can still be an error response.
type backupWriter struct {
	c       *call
	rc      *http.ResponseController
	started bool
}

func (w *backupWriter) Write(p []byte) (written int, err error) {
	for chunk := range slices.Chunk(p, backupChunk) {
		if err := w.c.context().Err(); err != nil {
			return written, err
		}
		if !w.started {
			w.started = true
			w.c.h.setHeaders(w.c.w)
			w.c.w.Header().Set("Content-Type", wire.BackupType)
		}
		_ = w.rc.SetWriteDeadline(time.Now().Add(writeTimeout)) // not every ResponseWriter supports deadlines
		n, err := w.c.w.Write(chunk)
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}
