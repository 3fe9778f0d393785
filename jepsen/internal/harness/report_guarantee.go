package harness

// Guarantee is the property that a check verifies.
type Guarantee struct {
	Name, Text string
}

// guarantees maps check names to guarantees. docs/guarantees.md defines the P-numbers.
var guarantees = map[string]Guarantee{
	CheckOverlap:       {"P1 one owner", "Two instances never run the work of one key at the same time."},
	CheckTokens:        {"P2 fencing tokens", "The tokens of a key strictly increase. Each run has a larger token, except for a restart under the same grant."},
	CheckRegister:      {"P1, P4 linearizable leases", "Every key behaves as a linearizable lease register, including calls with an unknown outcome."},
	CheckAcks:          {"P3 durability", "Every acknowledged grant and release is in the log exactly once. Nothing runs without a grant."},
	CheckRecords:       {"P3, P4 exactly once", "Every recorded job execution counts once, however often the request was retried."},
	livenessCheck:      {"never silently idle", "Declared work makes progress, or status lists it as needing attention within a bound."},
	CheckTakeOver:      {"takeover", "A wanted key runs again within an election, a TTL and a commit, once a majority of the nodes is undisturbed."},
	CheckBounds:        {"takeover bounds", "A gap between two runs that has at most one cause is within the bound for its kind."},
	CheckHandOver:      {"handover", "A moved workload runs again within one commit after the old run stops."},
	CheckPlan:          {"group plans", "No workload is assigned to a draining or cordoned instance."},
	CheckCatalogRecord: {"linearizable workers", "Every worker is a linearizable record with an etag, including calls with an unknown outcome."},
	CheckCatalogEvents: {"one event per transition", "Every transition of a worker has exactly one event, and follows the worker state machine."},
	CheckLostStart:     {"no lost start", "After an acknowledged start, a worker runs or reports an error, unless it is stopped or deleted."},
	CheckLoadedSource:  {"current source loaded", "A worker's load result belongs to the most recently requested source, never to an earlier attempt."},
	clientsCheck:       {"clients recover", "Calls of the Go client outlast the faults. Afterwards no grant is left without work, and all work resumes."},
	CheckDisk:          {"disk failures", "A node reports a failed disk write and stops serving. No acknowledged write is lost."},

	CheckHash:     {"equal replicas", "Replicas at the same revision are equal."},
	CheckEvents:   {"P7 event streams", "Event streams have no gaps, and all readers, including late ones, receive the same events."},
	CheckExits:    {"nodes stay up", "No node exits unexpectedly, unless its disk is full."},
	CheckRecovery: {"recovery", "Every node is ready again after all faults are healed."},
	CheckLeave:    {"bounded shutdown", "A graceful stop finishes within its time limit."},
	CheckLeaks:    {"no leaks", "No process, goroutine or handle is left behind."},
	CheckHistory:  {"valid recording", "The recording is well-formed. The other checks depend on that."},
}

// PromiseOf returns the guarantee that a check verifies. For an unknown check, only Name is
// set, to the check's name.
func PromiseOf(check string) Guarantee {
	if p, ok := guarantees[check]; ok {
		return p
	}
	return Guarantee{Name: check}
}
