package node

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"

	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/transport"
)

// checkFirstStart refuses the settings with which a new node would probably run work twice or lose
// its state, without any sign of that. It writes nothing, so the next start is refused too. c must be
// valid, and must not have its defaults applied.
func (c Config) checkFirstStart() error {
	full := c.withDefaults()
	dir := &datadir.Dir{Root: full.DataDir}
	var identity datadir.IdentityRecord
	used, identityErr := dir.Read(datadir.IdentityFile, &identity)
	_, restored, planErr := recovery.ReadPlan(dir)
	if cmp.Or(identityErr, planErr) != nil || identity.ClusterID != "" || restored {
		return nil // New reports a directory that cannot be read
	}
	var errs []error
	refuse := func(text string) { errs = append(errs, &datadir.Error{Dir: dir.Root, Text: text}) }
	// Earlier releases removed ".." without following symbolic links, so the state may be at that path.
	if _, err := os.Stat(filepath.Join(c.DataDir, datadir.IdentityFile)); err == nil && !used {
		refuse("is empty, but " + filepath.Clean(c.DataDir) + ` has the state of a node: specify the directory that you want by a path without ".."`)
	}
	if full.listensForPeers() && len(c.Join) == 0 && c.BootstrapExpect == 0 {
		refuse("has no cluster, and the node listens for peers on " + full.Bind + ", " + errdetail.NoJoin)
	}
	if !used && full.lacksVolume() {
		refuse(noVolume)
	}
	return errors.Join(errs...)
}

const noVolume = "is on overlayfs, so the state would be lost with the container: mount a volume there, or set MIW_EPHEMERAL=true " +
	"for replicas without volumes; if this file system does last, set MIW_EPHEMERAL=false (node.Config.AllowOverlay)"

// The methods below need the defaults applied.

func (c Config) listensForPeers() bool { return !loopback.IsHost(core.HostOf(c.Bind)) }

func (c Config) lacksVolume() bool {
	needsVolume := c.listensForPeers() && !c.Ephemeral && !c.AllowOverlay && c.Network == transport.OS()
	return needsVolume && datadir.OnOverlay(c.DataDir)
}
