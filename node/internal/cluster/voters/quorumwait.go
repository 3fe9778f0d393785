package voters

// State is what a stopping voter knows about another voter.
type State int

// The states of a voter.
const (
	Down        State = iota
	Stopping          // it may exit at any time
	Waiting           // it is stopping, but keeps its vote while it is NeededForQuorum
	Unconfirmed       // it seems to be running, but is starting or has not responded
	Up                // it has caught up and is not stopping
)

// NeededForQuorum reports whether the stopping voter self keeps a quorum for a voter that is not stopping.
// Of several waiting voters, those with the lowest IDs stay, and the others exit so that they can start again.
func NeededForQuorum(self string, others map[string]State) bool {
	running, staying, reliable := 1, 0, 0
	for id, state := range others {
		if state != Down {
			running++
		}
		if state == Up || state == Unconfirmed {
			staying++
		}
		if state == Up || state == Waiting && id < self {
			reliable++
		}
	}
	majority := (len(others)+1)/2 + 1
	return staying > 0 && running >= majority && reliable < majority
}
