package jepsen

import "net/netip"

// NewLoopbackFrom returns a Loopback that attributes every stream to sender.
func NewLoopbackFrom(nodes []string, sender string) (*Loopback, error) {
	return newLoopback(nodes, func(_, _ netip.AddrPort) string { return sender })
}

// BindAddr and AdvertiseAddr return the two addresses of a node.
func (l *Loopback) BindAddr(node string) netip.AddrPort      { return l.bindAddr(node) }
func (l *Loopback) AdvertiseAddr(node string) netip.AddrPort { return l.advertiseAddr(node) }

// SocketOwners is socketOwners.
var SocketOwners = socketOwners

// MarkVariable is markVariable.
const MarkVariable = markVariable

// Faults returns the violations in a group's steady state.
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
	StopBound       = stopBound
	HostOf          = hostOf
	ReplaceFaults   = replaceFaults
	ScaleFaults     = scaleFaults
	ForEphemeral    = forEphemeral
)

const (
	SpareHosts    = spareHosts
	DefaultVoters = defaultVoters
)

// HangFaults is hangFaults.
var HangFaults = hangFaults

// Listed is listed.
func (r *Recorder) Listed(node string, keys []string) { r.listed(node, keys) }

// Hang records that the run makes no more progress.
func (h *RunHandle) Hang() {
	h.r.mu.Lock()
	defer h.r.mu.Unlock()
	h.run.Hung = h.r.Now()
}

// The Go clients and their network, which the simulation shares with the torture.
type (
	HTTPNetwork     = httpNetwork
	HTTPRequest     = httpRequest
	HTTPResponse    = httpResponse
	GoClients       = goClients
	GoClientsConfig = goClientsConfig
	Activity        = activity
)

var (
	NewHTTPNetwork = newHTTPNetwork
	NewGoClients   = newGoClients
	WithHTTPFaults = withHTTPFaults
	IsHTTPFault    = isHTTPFault
	NewGoClient    = newGoClient
	HTTPFault      = httpFault
	GoKeys         = goKeys
)

// SimHTTPFaults returns the HTTP faults of the simulation.
func SimHTTPFaults() []Fault { return append(httpFaults(), httpFault(faultFailWrite)) }

// Activity returns what the Go clients did.
func (h *History) Activity() Activity { return h.activity }

// ActivityNames returns everything that an Activity counts.
func ActivityNames() []string {
	names := []string{
		countLeases, countWorkloads, countInherited, countRefused, countCancelled, countLongWaits,
		countLost, countRevoked, countMoved, countWriteBatches, countKeepAliveBatches, countDeltas,
	}
	for _, f := range SimHTTPFaults() {
		names = append(names, f.Name)
	}
	return names
}
