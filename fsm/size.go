package fsm

import "github.com/miwnode/miwnode/internal/shared/slotkey"

// This file estimates the heap that each record takes on a 64-bit platform. The estimates decide
// what Apply refuses and evicts, so they change only under a new state version, and they depend only
// on what a snapshot stores.

// The fixed cost of each kind of record, including its index entries.
const (
	sessionBytes    = 768
	claimBytes      = 384 // a lease or a waiter; they are equal so that granting needs no room
	groupBytes      = 2048
	plannedBytes    = 512 // the planner's memory for one workload
	specBytes       = 96
	labelBytes      = 48
	memberBytes     = 256
	stringBytes     = 32
	workloadBytes   = 128
	jobBytes        = 384
	jobRunBytes     = 120
	scheduleBytes   = 512
	resultBytes     = 448
	eventBytes      = 88
	ledgerBytes     = 176
	checkpointBytes = 192
	slotBytes       = 64 // the index entry of a slot, without its key
	objectBytes     = 64 // a small struct that a record points to
)

// textsSize returns the size of an optional struct that holds the given strings.
func textsSize(a, b, c string) int {
	if n := len(a) + len(b) + len(c); n > 0 {
		return objectBytes + n
	}
	return 0
}

func (i *Identity) size() int { return textsSize(i.InstanceID, i.NodeID, i.Name) }

func (n *Note) size() int { return textsSize(n.By, n.Reason, n.To) }

func labelsSize(labels []Label) (n int) {
	for _, l := range labels {
		n += labelBytes + len(l.Key) + len(l.Value)
	}
	return n
}

func specsSize(specs []Spec) (n int) {
	for i := range specs {
		n += specBytes + len(specs[i].Key) + len(specs[i].DisplayName) + labelsSize(specs[i].Labels)
	}
	return n
}

func (o *Opening) cost() cost {
	return cost{sessionTable, o.share, sessionBytes + len(o.ID) + len(o.Nonce) + len(o.Zone) + o.Identity.size() + labelsSize(o.Labels)}
}

func claimSize(key, holder string) int { return claimBytes + len(key) + len(holder) }

func (l *Lease) cost() cost {
	if l == nil {
		return cost{}
	}
	n := claimSize(l.Key, l.Holder) + l.Note.size()
	if l.limit != 0 {
		n += slotBytes + len(l.Key)
	}
	if l.State == Barred {
		n += l.Who.size() // it outlives its session
	}
	if l.Stuck != nil {
		n += objectBytes + len(l.Stuck.Detail)
	}
	return cost{leaseTable, l.share, n}
}

// requestSize is the size of a waiter, and at least that of the lease that it gets.
func requestSize(key, holder string, limit uint16) int {
	if limit == 0 {
		return claimSize(key, holder)
	}
	return claimSize(key, holder) + slotBytes + len(key) + 2*slotkey.MaxSuffixBytes
}

func (w *Waiter) cost() cost {
	return cost{waiterTable, w.share, requestSize(w.Key, w.Holder, w.limit)}
}

// cost rounds the value up, so that an offset that gains a digit rarely needs room.
func (c *Checkpoint) cost() cost {
	if c == nil {
		return cost{}
	}
	return cost{checkpointTable, c.share, checkpointBytes + len(c.Key) + (len(c.Value)/objectBytes+1)*objectBytes}
}

// groupCost charges a group for all of its catalogs, even those that other groups use too, because
// each planner makes its own copy.
func groupCost(owner share, sources []*source, stateBytes int) cost {
	n := groupBytes + stateBytes
	for _, src := range sources {
		n += src.heap
		if owner == clientShare {
			n += plannedBytes * src.Len()
		}
	}
	return cost{groupTable, owner, n}
}

func (st *workloadState) size() int {
	if st.empty() {
		return 0
	}
	n := workloadBytes + len(st.key)
	if p := st.pin; p != nil {
		n += textsSize(p.By, p.Reason, p.InstanceID)
	}
	if p := st.pause; p != nil {
		n += textsSize(p.By, p.Reason, "")
	}
	if f := st.failure; f != nil {
		n += textsSize(f.InstanceID, f.Error, "")
	}
	if st.last != nil {
		n += st.last.size()
	}
	return n
}

func (m *Member) cost() cost {
	if m == noMember {
		return cost{}
	}
	n := memberBytes
	for _, list := range [][]string{m.Keys, m.Runtimes} {
		for _, key := range list {
			n += stringBytes + len(key)
		}
	}
	return cost{memberTable, m.share, n}
}

// cost is zero for a referenced catalog, which is part of the cost of its groups.
func (e *catalogEntry) cost() cost {
	if e == nil || e.refs > 0 {
		return cost{}
	}
	n := objectBytes
	for _, p := range e.parts {
		if p != nil {
			n += p.heap
		}
	}
	return cost{idleCatalogTable, e.share, n}
}

func (j *Job) cost() cost {
	if j == nil {
		return cost{}
	}
	n := jobBytes + len(j.Key)
	if j.Schedule != nil {
		n += scheduleBytes + objectBytes*len(j.Schedule.EarlierSkips)
	}
	previous := nobody
	for r := range j.Recent() {
		n += r.size()
		if *r.Who != *previous { // runs of one session share their identity
			n += r.Who.size()
		}
		previous = r.Who
	}
	return cost{jobTable, j.share, n}
}

func (r *JobRun) size() int {
	n := jobRunBytes + len(r.LeaseKey) + textsSize(r.Failure.GetErrorType(), r.Failure.GetMessage(), "")
	if r.Scheduled != nil {
		n += objectBytes + len(r.Scheduled.Zone)
	}
	if r.Outcome == OutcomeStarted {
		return n + MaxOutcomeBytes + MaxDetailBytes // so that closing it needs no room
	}
	return n + len(r.Outcome) + len(r.Detail)
}

func (e *idempotencyEntry) cost() cost {
	r, a := e.cached.result, e.cached.acquired
	n := resultBytes + len(e.key) + len(r.Message) + len(r.SlotKey) + len(a.key) + len(a.holder)
	if h := r.HeldBy; h != nil {
		n += claimSize(h.Key, "") + textsSize(h.InstanceId, h.NodeId, h.Name) + textsSize(h.By, h.Reason, h.Stuck.GetDetail())
	}
	return cost{resultTable, e.share, n}
}

func (e *Event) cost() cost {
	n := eventBytes + len(e.Key) + e.Who.size() + e.Note.size()
	if w := e.Worker; w != nil {
		n += textsSize(w.Name, w.Runtime, "")
		if w.Error != nil {
			n += textsSize(w.Error.Type, w.Error.Message, "")
		}
	}
	return cost{eventTable, clusterShare, n}
}

func (e *LedgerEntry) cost() cost {
	return cost{ledgerTable, clusterShare, ledgerBytes + len(e.Key) + e.Who.size() + e.Note.size()}
}
