package node

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// This file has what the probes depend on besides the state of the node: the checks of the
// application, and how the previous process ended.

// probes is safe for concurrent use.
type probes struct {
	mu     sync.Mutex
	checks []func(passed bool) error

	passed  atomic.Bool   // ReadyErr or ServingErr has returned nil
	resumed atomic.Bool   // the node serves because its previous process did
	served  chan struct{} // notified when ServingErr returns nil
	retired chan struct{} // notified when the node is asked to stop, or decides to restart
}

func newProbes() *probes {
	return &probes{served: make(chan struct{}, 1), retired: make(chan struct{}, 1)}
}

// AddProbeCheck makes ReadyErr and ServingErr fail while check does. passed tells it whether either
// has returned nil before. It affects neither Ready nor the node's vote. check must not block.
func (n *Node) AddProbeCheck(check func(passed bool) error) {
	n.probes.mu.Lock()
	defer n.probes.mu.Unlock()
	n.probes.checks = append(n.probes.checks, check)
}

// admit returns the result of a probe, given the node's own result.
func (p *probes) admit(nodeErr error) error {
	if nodeErr != nil {
		return nodeErr
	}
	p.mu.Lock()
	checks := p.checks
	p.mu.Unlock()
	passed := p.passed.Load() || p.resumed.Load()
	for _, check := range checks {
		if err := check(passed); err != nil {
			return err
		}
	}
	p.passed.Store(true)
	return nil
}

// servingFile exists while a process that has passed the serving probe runs, and after it has crashed.
const servingFile = "serving.json"

// servingRecord is the content of servingFile.
type servingRecord struct {
	Format  int    `json:"format"`
	Boot    uint64 `json:"boot"`
	Release string `json:"release"` // see Node.release
}

// resumeTimeouts is how many raft timeouts a restarted node looks for a leader before it assumes
// that there is no quorum.
const resumeTimeouts = 10

// keepServing lets the serving probe survive a crash of the process, as it survives a lost quorum.
func (n *Node) keepServing(ctx context.Context) error {
	if n.crashedWhileServing() {
		n.resumeWithoutQuorum(ctx)
	}
	select {
	case <-n.probes.served:
		if err := n.recordServing(); err != nil {
			n.core.Log.Warn("cannot record that the replica serves; after a crash it will wait for a quorum", "err", err)
		}
	case <-ctx.Done():
		return nil
	}
	select {
	case <-n.probes.retired:
	case <-ctx.Done():
		if len(n.probes.retired) == 0 {
			return nil
		}
	}
	if err := os.Remove(n.core.DataDir.Path(servingFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.core.Log.Warn("cannot record that the replica was asked to stop", "err", err)
	}
	<-ctx.Done()
	return nil
}

// crashedWhileServing reports whether the previous process was a member of the same release, had passed
// the serving probe, and ended without being asked to.
func (n *Node) crashedWhileServing() bool {
	var previous servingRecord
	found, _ := n.core.DataDir.Read(servingFile, &previous) // an unreadable record proves nothing
	if !found || previous.Boot+1 != n.core.Ident.Boot() || n.core.Ident.ClusterID() == "" {
		return false
	}
	release, err := n.release()
	return err == nil && release == previous.Release
}

// resumeWithoutQuorum makes the node serve if it finds no leader. It returns once the node serves, or has
// caught up and so takes the usual way.
func (n *Node) resumeWithoutQuorum(ctx context.Context) {
	for missed := 0; missed < resumeTimeouts; {
		if syncutil.IsClosed(n.core.Life.CaughtUp()) || syncutil.Sleep(ctx, n.core.RaftTimeout()) != nil {
			return
		}
		if missed++; n.core.Raft.Leader() != "" {
			missed = 0
		}
	}
	n.core.Log.Info("the replica takes traffic without a quorum, because its previous process did and was not asked to stop")
	n.probes.resumed.Store(true)
}

func (n *Node) recordServing() error {
	release, err := n.release()
	if err != nil {
		return err
	}
	return n.core.DataDir.Write(servingFile, servingRecord{Format: datadir.Format, Boot: n.core.Ident.Boot(), Release: release})
}

// release identifies the executable, and the version of the programs that it may run.
func (n *Node) release() (string, error) {
	digest, err := executableDigest()
	return digest + " " + n.core.Cfg.Labels["version"], err
}

var executableDigest = sync.OnceValues(func() (string, error) {
	path := "/proc/self/exe" // still the running program if a deploy has replaced its file
	if runtime.GOOS != "linux" {
		var err error
		if path, err = os.Executable(); err != nil {
			return "", err
		}
	}
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	h := sha256.New()
	_, err = io.Copy(h, f)
	return hex.EncodeToString(h.Sum(nil)), err
})
