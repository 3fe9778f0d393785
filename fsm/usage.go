package fsm

// A share is the part of the state that a record is charged to.
type share uint8

const (
	clusterShare share = iota // nodes, and the role admin
	clientShare               // commands with Command.ClientRole
	numShares
)

func shareOf(clientRole bool) share {
	if clientRole {
		return clientShare
	}
	return clusterShare
}

// A table is a kind of record whose memory is tracked. To add one, give its record a cost method,
// update State.usage wherever it is stored or deleted, and add it to recount.
type table uint8

const (
	// These tables count toward the budgets.
	sessionTable table = iota
	leaseTable
	waiterTable
	groupTable
	memberTable
	checkpointTable

	// These drop their oldest records, and have limits of their own.
	jobTable
	idleCatalogTable
	resultTable
	eventTable
	ledgerTable

	numTables
	numBudgeted = jobTable
)

var tableNames = [numTables]string{
	"sessions", "leases", "waiters", "groups", "members", "checkpoints", "jobs", "idle_catalogs", "idempotency", "events", "history",
}

// cost is what one record is charged. The zero value stands for no record.
type cost struct {
	table table
	share share
	bytes int
}

// usage is the sum of the costs of all records. It is kept at every state version.
type usage [numShares][numTables]struct{ records, bytes int }

func (u *usage) add(c cost) { u.adjust(c, 1) }

func (u *usage) remove(c cost) { u.adjust(c, -1) }

func (u *usage) replace(former, next cost) {
	u.remove(former)
	u.add(next)
}

func (u *usage) adjust(c cost, sign int) {
	if c.bytes != 0 {
		sum := &u[c.share][c.table]
		sum.records += sign
		sum.bytes += sign * c.bytes
	}
}

// budgeted returns the bytes of a share that count toward the budgets.
func (u *usage) budgeted(of share) (n int) {
	for t := range numBudgeted {
		n += u[of][t].bytes
	}
	return n
}

func (t *tables) totalBytes() int {
	return t.usage.budgeted(clusterShare) + t.usage.budgeted(clientShare) + t.workerBytes
}

// recount computes the usage of a state that was read from a snapshot.
func (s *State) recount() {
	var u usage
	for _, sess := range s.sessions.Scan {
		u.add(sess.cost())
	}
	for _, l := range s.leases.Scan {
		u.add(l.cost())
	}
	for _, q := range s.queues.Scan {
		for _, w := range q.waiters {
			u.add(w.cost())
		}
	}
	for _, g := range s.groups.Scan {
		g.charged = groupCost(g.share, g.sources, g.stateBytes)
		u.add(g.charged)
		for _, m := range g.members.Scan {
			u.add(m.cost())
		}
	}
	for _, c := range s.checkpoints.Scan {
		u.add(c.cost())
	}
	for _, j := range s.jobs.Scan {
		u.add(j.cost())
	}
	for _, e := range s.catalogs.Scan {
		u.add(e.cost())
	}
	for _, e := range s.idempotency.order {
		u.add(e.cost())
	}
	for e := range s.events.from(0) {
		u.add(e.cost())
	}
	for e := range s.ledger.all() {
		u.add(e.cost())
	}
	s.usage = u
}

// Usage is an estimate of the memory that the replicated state takes. It is the same on every
// replica.
type Usage struct {
	Budgets []Budget
	Tables  map[string]int // bytes by kind of record, including those outside the budgets
}

// Budget is a limit on the bytes of the replicated state, which applies from state version 10. At
// the limit, clients get [ErrOverloaded] for whatever would add to it. The nodes' own work has a
// reserve, so Bytes can exceed Limit.
type Budget struct {
	Name  string // "total", or "client" for the part that the API role client has added
	Bytes int
	Limit int
}

// Usage returns the memory use of the state, in constant time.
func (v *View) Usage() Usage {
	u := Usage{
		Budgets: []Budget{{"total", v.totalBytes(), totalBudget}, {"client", v.usage.budgeted(clientShare), clientBudget}},
		Tables:  map[string]int{"workers": v.workerBytes},
	}
	for t, name := range tableNames {
		u.Tables[name] = v.usage[clusterShare][t].bytes + v.usage[clientShare][t].bytes
	}
	u.Tables[tableNames[eventTable]] += v.archive.bytes
	return u
}
