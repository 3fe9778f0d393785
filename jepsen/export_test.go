package jepsen

import "net/netip"

// NewLoopbackFrom is a Loopback that takes every stream for one of the node's.
func NewLoopbackFrom(nodes []string, sender string) (*Loopback, error) {
	return newLoopback(nodes, func(_, _ netip.AddrPort) string { return sender })
}

// BindAddr is the address that a node binds, Told the one that others are told.
func (l *Loopback) BindAddr(node string) netip.AddrPort      { return l.bindAddr(node) }
func (l *Loopback) AdvertiseAddr(node string) netip.AddrPort { return l.advertiseAddr(node) }

// SocketOwner is socketOwner.
var SocketOwner = socketOwner

// MarkVariable is markVariable.
const MarkVariable = markVariable

// Faults is what is wrong with a group at rest.
func (r *SteadyState) Faults() []string { return r.faults() }

// Parts of the torture that the process tests share.
var (
	WriteWorkerSources = writeWorkerSources
	AwaitWorkers       = (*Processes).awaitWorkers
)

// Faults that only the simulation injects.
const (
	FaultDelay   = faultDelay
	FaultDiskLow = faultDiskLow
)

// NewVerdict is verdict.
var NewVerdict = verdict

// The orchestrator, which the simulation shares with the torture.
type DeployCounts = deployCounts

var (
	NewOrchestrator = newOrchestrator
	HostOf          = hostOf
	ReplaceFaults   = replaceFaults
	ScaleFaults     = scaleFaults
	ForEphemeral    = forEphemeral
)

const (
	SpareHosts    = spareHosts
	DefaultVoters = defaultVoters
)
