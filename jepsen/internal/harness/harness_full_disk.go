package harness

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

// writesFailAfter is how long a disk is full before every write starts to fail.
const writesFailAfter = 2 * time.Second

// FillDisk implements Machines. A node that sees no free space pauses its writes, and its
// write-ahead log is preallocated, so a full disk alone rarely fails a write. Every second
// fault therefore continues like an exceeded quota: there is free space, but writes fail.
func (h *harness) FillDisk(name string) error {
	if h.fullDisks[name] != nil {
		return nil
	}
	ctx, cancel := context.WithCancel(h.work)
	var wg sync.WaitGroup
	h.fullDisks[name] = func() { cancel(); wg.Wait() }
	h.fills++
	if err := h.disks.Fill(name); err != nil || h.fills%2 == 0 {
		return err
	}
	wg.Go(func() {
		if !sleep(ctx, writesFailAfter) {
			return
		}
		pid, proc := h.Pid(name), h.procName(name)
		if err := h.disks.failWrites(name); err != nil {
			h.r.Notef(name, "%v", err)
			return
		}
		if h.API(name).appliesWrite(ctx) && h.Pid(name) == pid {
			// The node cannot have stored that entry, so it ignored the error.
			h.r.Trouble(DiskFailure{Node: name, Proc: proc, What: syscall.EFBIG.Error()})
		}
	})
	return nil
}

// FreeDisk implements Machines.
func (h *harness) FreeDisk(name string) error {
	if stop := h.fullDisks[name]; stop != nil {
		stop()
		delete(h.fullDisks, name)
	}
	return h.disks.Free(name)
}

// appliesWrite commits a new entry and reports whether the node applied it and is
// still healthy.
func (e *HTTPEndpoint) appliesWrite(ctx context.Context) bool {
	var opened wire.Session
	var health wire.Health
	req := wire.OpenSessionRequest{TTL: wire.Duration(3 * time.Second), Name: "disk-probe"}
	return e.do(ctx, http.MethodPost, "/v1/sessions", nil, req, &opened) == nil &&
		e.do(ctx, http.MethodGet, "/healthz", nil, nil, &health) == nil && health.Revision >= opened.Revision
}

// storageFailure reports whether a line of a node's output announces a storage failure, and
// which of the two full-disk errors it must name. Released binaries are tested too, so the
// text of node.ErrStorage must not change.
func storageFailure(line string) (cause string, failed bool) {
	cause = syscall.ENOSPC.Error()
	if !strings.Contains(line, cause) {
		cause = syscall.EFBIG.Error()
	}
	// Other records may quote the failure of a peer.
	return cause, strings.Contains(line, "level=ERROR") && strings.Contains(line, `="`+node.ErrStorage.Error())
}
