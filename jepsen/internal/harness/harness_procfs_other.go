//go:build !linux

package harness

import (
	"errors"
	"net/netip"
)

const markVariable = "MIW_TORTURE"

func tracesAvailable() error {
	return errors.New("finding the owner of a connection needs Linux")
}

func marked(string) map[int]string { return nil }

func variableOf(int, string) string { return "" }

func parentOf(int) int { return 0 }

func commandLine(int) string { return "" }

func socketOwners(string) func(from, to netip.AddrPort) string { return nil }
