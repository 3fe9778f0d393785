package server

import (
	"fmt"

	"github.com/miwnode/miwnode/internal/app/builtin"
)

// checkGuard refuses singletons, groups and crontabs on a host that cannot run commands.
func (c startConfig) checkGuard() error {
	if err := builtin.GuardAvailable(); err != nil && len(c.singletons)+len(c.groups)+len(c.crontabs) > 0 {
		return fmt.Errorf("--singleton, --group and --crontab cannot run commands here: %w; start this node on Linux, for example in a container or a virtual machine", err)
	}
	return nil
}
