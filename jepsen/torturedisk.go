package jepsen

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/node"
)

// overwritesFor is how long a full disk still accepts writes to allocated blocks.
// A node preallocates its journal and would otherwise outlast most faults without
// a failed write.
const overwritesFor = 2 * time.Second

// FillDisk implements Machines. The disk has no free space at once and fails every
// write after overwritesFor, as a full copy-on-write file system does.
func (c *chamber) FillDisk(name string) error {
	if c.fullDisks[name] != nil {
		return nil
	}
	ctx, cancel := context.WithCancel(c.work)
	var wg sync.WaitGroup
	c.fullDisks[name] = func() { cancel(); wg.Wait() }
	wg.Go(func() {
		if !sleep(ctx, overwritesFor) {
			return
		}
		pid, proc := c.Pid(name), c.procName(name)
		if err := c.disks.failWrites(name); err != nil {
			c.r.Notef(name, "%v", err)
			return
		}
		if c.API(name).appliesWrite(ctx) && c.Pid(name) == pid {
			// It can't have stored that entry, so it ignored the error.
			c.r.Trouble(Trouble{Node: name, Proc: proc, What: syscall.EFBIG.Error()})
		}
	})
	return c.disks.Fill(name)
}

// FreeDisk implements Machines.
func (c *chamber) FreeDisk(name string) error {
	if stop := c.fullDisks[name]; stop != nil {
		stop()
		delete(c.fullDisks, name)
	}
	return c.disks.Free(name)
}

// appliesWrite commits a new entry and reports whether the node applied it and is
// still healthy.
func (e *HTTPEndpoint) appliesWrite(ctx context.Context) bool {
	var opened api.Session
	var health api.Health
	req := api.OpenSessionRequest{TTL: api.Duration(3 * time.Second), Name: "disk-probe"}
	return e.do(ctx, http.MethodPost, "/v1/sessions", nil, req, &opened) == nil &&
		e.do(ctx, http.MethodGet, "/healthz", nil, nil, &health) == nil && health.Revision >= opened.Revision
}

// storageFailure reports whether a line of a node's output announces a storage
// failure, and which of the two errors of a full disk it must name.
func storageFailure(line string) (cause string, failed bool) {
	cause = syscall.ENOSPC.Error()
	if !strings.Contains(line, cause) {
		cause = syscall.EFBIG.Error()
	}
	// Other records may quote the failure of a peer.
	return cause, strings.Contains(line, "level=ERROR") && strings.Contains(line, `="`+node.ErrStorage.Error())
}
