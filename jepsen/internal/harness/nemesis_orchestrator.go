package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// platform is what an orchestrator runs replicas on. Its nodes are a fixed pool of
// hosts, each of which runs at most one replica at a time.
type platform interface {
	Cluster
	Endpoint(host string) Endpoint
	// Provision gives a vacant host an empty data directory and a new node ID.
	Provision(host, id string) error
	// Supervise sets whether the host's replica exists. Start ignores one that does not.
	Supervise(host string, on bool)
	// Terminate stops a replica gracefully and waits for it to exit.
	Terminate(host string)
	// Decommission does what `miwnode leave` does.
	Decommission(ctx context.Context, host string) error
	RemoveMember(ctx context.Context, via, id string) error
	Ready(ctx context.Context, host string) bool
	// Voters returns the sorted IDs of the voters that a replica knows, or nil if it does not
	// respond.
	Voters(ctx context.Context, host string) []string
}

// Faults that an orchestrator records.
const (
	faultStop       = "stop"        // a replica stops gracefully and permanently
	faultKill       = "kill"        // a replica is killed permanently
	faultNoMajority = "no-majority" // at least half of the voters are hit or deleted
)

// DefaultVoters is the default of node.Config.Voters.
const DefaultVoters = 5

// orchestrator replaces and scales replicas as Kubernetes or Compose would, one
// operation at a time and whatever other faults are active. During a deploy it
// looks only at the readiness of the replicas it has started.
type orchestrator struct {
	p         platform
	r         *Recorder
	ephemeral bool
	size      int // the initial number of replicas, and their BootstrapExpect
	poll      time.Duration

	ops      chan operation
	cancel   context.CancelFunc
	done     chan struct{} // closed when the last operation has returned
	watching sync.WaitGroup

	// Owned by the goroutine that runs the operations.
	vacant  []string          // longest vacant first
	absent  map[string]func() // by host; ends its FaultAbsent window
	paced   bool              // a new replica has become ready since the last stop
	stuckAt string            // the wait that was cancelled
	killed  time.Time         // when the last replica was killed
	counts  DeployCounts

	mu       sync.Mutex
	replicas []replica // guarded by mu; oldest first
}

type replica struct{ host, id string }

type operation func(ctx context.Context)

// DeployCounts counts the actions of an orchestrator.
type DeployCounts struct {
	Started, Stopped, Killed, Left, Removed int
	// Disturbed counts the stops that overlapped another fault, RolledBack those of them that were undone.
	Disturbed, RolledBack int
	// ToOne and FromOne count the changes to and from a single replica.
	ToOne, FromOne int
}

// NewOrchestrator takes over the first size hosts of p, whose node IDs are the host
// names. The other hosts must be vacant.
func NewOrchestrator(p platform, r *Recorder, size int, ephemeral bool, poll time.Duration) *orchestrator {
	o := &orchestrator{p: p, r: r, size: size, ephemeral: ephemeral, poll: poll, absent: map[string]func(){}, ops: make(chan operation, 1), done: make(chan struct{})}
	for i, host := range p.Nodes() {
		if i < size {
			o.replicas = append(o.replicas, replica{host, host})
		} else {
			o.vacate(host)
		}
	}
	return o
}

// HostOf returns the host of a node ID: an orchestrator names replicas HOST-N.
func HostOf(id string) string {
	host, _, _ := strings.Cut(id, "-")
	return host
}

// Start begins to accept operations. Finish must be called.
func (o *orchestrator) Start(ctx context.Context) {
	ctx, o.cancel = context.WithCancel(ctx)
	o.watching.Go(func() { o.watchMajority(ctx) })
	go func() {
		defer close(o.done)
		for op := range o.ops {
			if ctx.Err() == nil {
				op(ctx)
			}
		}
		o.scale(ctx, o.size, 1)
		o.awaitVoters(ctx)
	}()
}

// Finish is called once all faults are healed. It completes the pending operations
// and returns to the initial size, and fails if that takes longer than limit.
func (o *orchestrator) Finish(limit time.Duration) (DeployCounts, error) {
	close(o.ops)
	defer time.AfterFunc(limit, o.cancel).Stop()
	<-o.done
	o.cancel()
	o.watching.Wait()
	if o.stuckAt != "" {
		return o.counts, fmt.Errorf("%v after all faults were healed, the deployment is still waiting for %s", limit, o.stuckAt)
	}
	return o.counts, nil
}

// Nemesis returns a Nemesis whose faults hit only hosts that have a replica.
func (o *orchestrator) Nemesis(faults []Fault) *Nemesis {
	return &Nemesis{C: o.p, R: o.r, Faults: faults, orchestrator: o}
}

// submit queues an operation, unless another is waiting already.
func (o *orchestrator) submit(s Step, op operation) {
	select {
	case o.ops <- func(ctx context.Context) {
		o.r.Notef("", "orchestrator: starting %v", s)
		o.paced = false // the previous operation may have ended a moment ago
		op(ctx)
	}:
	default:
		o.r.Notef("", "orchestrator: busy, skipping %v", s)
	}
}

func (o *orchestrator) current() []replica {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.replicas)
}

// aim maps the hosts of a step to hosts that have a replica.
func (o *orchestrator) aim(s Step) Step {
	if s.Node == "" { // its target is a key
		return s
	}
	all, hosts := o.current(), o.p.Nodes()
	if s.Node == leader {
		s.Other = all[slices.Index(hosts, s.Other)%len(all)].host
		return s
	}
	i, j := slices.Index(hosts, s.Node)%len(all), slices.Index(hosts, s.Other)%len(all)
	if i == j {
		j = (i + 1) % len(all)
	}
	s.Node, s.Other = all[i].host, all[j].host
	return s
}

func (o *orchestrator) vacate(host string) {
	o.vacant = append(o.vacant, host)
	o.absent[host] = o.r.Fault(FaultAbsent, []string{host}, host+" has no replica")
}

// await polls until ok returns true. It returns false if ctx is done first.
func (o *orchestrator) await(ctx context.Context, what string, ok func() bool) bool {
	for ctx.Err() == nil {
		if ok() {
			return true
		}
		sleep(ctx, o.poll)
	}
	if o.stuckAt == "" {
		o.stuckAt = what
	}
	return false
}

// add starts n new replicas at once and waits until each has been ready.
func (o *orchestrator) add(ctx context.Context, n int) bool {
	if len(o.current()) == 1 && n > 0 {
		o.counts.FromOne++
	}
	var added []replica
	for _, host := range o.vacant[:n] {
		o.counts.Started++
		r := replica{host, fmt.Sprintf("%s-%d", host, o.counts.Started)}
		if err := o.p.Provision(host, r.id); err != nil {
			o.r.Found(CheckRecovery, "provision %s: %v", r.id, err)
		}
		o.mu.Lock()
		o.replicas = append(o.replicas, r)
		o.mu.Unlock()
		added = append(added, r)
	}
	o.vacant = o.vacant[n:]
	if !o.run(ctx, added) {
		return false
	}
	for _, r := range added {
		o.absent[r.host]()
		o.paced = true
	}
	return true
}

// run starts replicas on the data they have and waits until each has been ready.
func (o *orchestrator) run(ctx context.Context, batch []replica) bool {
	for _, r := range batch {
		o.p.Supervise(r.host, true)
	}
	for _, r := range batch {
		o.r.Notef(r.host, "orchestrator: starting replica %s", r.id)
		if err := o.p.Start(r.host, false); err != nil {
			o.r.Found(CheckRecovery, "start %s: %v", r.id, err)
		}
	}
	for _, r := range batch {
		if !o.await(ctx, r.id+" to be ready", func() bool { return o.p.Ready(ctx, r.host) }) {
			return false
		}
		o.r.Notef(r.host, "orchestrator: %s is ready", r.id)
	}
	return true
}

// stopMethod is how a replica is stopped.
type stopMethod string

const (
	byTerm  stopMethod = "SIGTERM"
	byKill  stopMethod = "SIGKILL"
	byLeave stopMethod = "leave"
)

// floor is the default of node.Config.MinVoters.
func (o *orchestrator) floor() int { return min(max(3, o.size), DefaultVoters) }

// graceful returns the stop method for a deployment that will have size replicas. Below the
// floor, a persistent node keeps its vote unless it leaves explicitly.
func (o *orchestrator) graceful(size int) stopMethod {
	if size < o.floor() && !o.ephemeral {
		return byLeave
	}
	return byTerm
}

// remove stops replicas at once and deletes their data.
//
// Stopping several replicas, or one of two, keeps the quorum only if they can hand
// over their votes, which another fault may prevent. In that case alone their data
// is kept until the rest has served a read; failing that, they are started again and
// remove returns false. One of three or more must be dispensable under any fault.
func (o *orchestrator) remove(ctx context.Context, batch []replica, how stopMethod) bool {
	if !o.paced && !o.awaitVoters(ctx) {
		return false
	}
	o.paced = false
	before, began := o.current(), o.r.Now()
	rest := slices.DeleteFunc(slices.Clone(before), func(r replica) bool { return slices.Contains(batch, r) })
	defer o.stop(ctx, batch, how)()
	if o.disturbedSince(began) {
		o.counts.Disturbed += len(batch)
		if (len(batch) > 1 || len(before) < 3) && !o.serves(ctx, rest) {
			o.counts.RolledBack += len(batch)
			o.r.Notef("", "orchestrator: no quorum after a stop that overlapped a fault; rolling back")
			if o.run(ctx, batch) && how == byLeave {
				for _, r := range batch { // a node that has left votes again only after a second start
					o.restart(ctx, Step{Node: r.host})
				}
			}
			return false
		}
	}
	o.mu.Lock()
	o.replicas = rest
	o.mu.Unlock()
	for _, r := range batch {
		o.vacate(r.host)
	}
	if len(rest) == 1 {
		o.counts.ToOne++
	}
	return true
}

// stop stops the processes of replicas and returns a function that closes the fault's window.
func (o *orchestrator) stop(ctx context.Context, batch []replica, how stopMethod) (over func()) {
	fault, count := faultStop, &o.counts.Stopped
	switch how {
	case byKill:
		fault, count = faultKill, &o.counts.Killed
	case byLeave:
		count = &o.counts.Left
	}
	*count += len(batch)
	var hosts, ids []string
	for _, r := range batch {
		hosts, ids = append(hosts, r.host), append(ids, r.id)
	}
	began := o.r.Now()
	over = o.r.Fault(fault, hosts, fmt.Sprintf("%s %s", how, strings.Join(ids, ", ")))
	var wg sync.WaitGroup
	for _, r := range batch {
		o.p.Supervise(r.host, false)
		wg.Go(func() {
			switch how {
			case byKill:
				o.p.Crash(r.host)
			case byLeave:
				lctx, cancel := context.WithTimeout(ctx, 15*time.Second)
				defer cancel()
				if err := o.p.Decommission(lctx, r.host); err != nil && (ctx.Err() != nil || o.disturbedSince(began)) {
					o.r.Notef(r.host, "leave: %v", err)
				} else if err != nil {
					o.r.Found(CheckRecovery, "%s could not leave an undisturbed cluster: %v", r.id, err)
				}
			}
			o.p.Terminate(r.host)
		})
	}
	if wg.Wait(); how == byKill {
		o.killed = time.Now()
	}
	return over
}

// disturbedSince reports whether a fault that the orchestrator did not cause was
// active since t, or so shortly before that an election may have been in progress. A failed
// write counts until its node has drained and exited, which checkDiskTrouble bounds.
func (o *orchestrator) disturbedSince(t time.Duration) bool {
	o.r.mu.Lock()
	defer o.r.mu.Unlock()
	t -= o.r.h.Meta.Bounds.Election
	failed := slices.ContainsFunc(o.r.h.Troubles, func(f DiskFailure) bool { return f.Ended >= t })
	return failed || slices.ContainsFunc(o.r.h.Windows, func(w Window) bool {
		own := w.Fault == faultStop || w.Fault == faultKill || w.Fault == faultNoMajority
		return w.disturbs() && !own && w.To >= t
	})
}

// serves reports whether one of the replicas serves a linearizable read within an election.
func (o *orchestrator) serves(ctx context.Context, replicas []replica) bool {
	ctx, cancel := context.WithTimeout(ctx, o.r.h.Meta.Bounds.Election)
	defer cancel()
	for i := 0; sleep(ctx, o.poll); i++ {
		if e := o.p.Endpoint(replicas[i%len(replicas)].host); e != nil {
			if _, err := e.Read(ctx, "probe"); err == nil {
				return true
			}
		}
	}
	return false
}

// awaitVoters waits until no deleted replica is a voter and there are enough voters
// to lose one. It paces a stop that does not follow the start of a new replica. Below
// the floor the cluster may keep a dead voter, so an operator removes it. Three replicas
// must demote it by themselves, because it costs their fault tolerance.
func (o *orchestrator) awaitVoters(ctx context.Context) bool {
	// The promotion of a learner that has just been killed may not have reached the followers yet.
	time.Sleep(4*o.poll - time.Since(o.killed))
	all := o.current()
	return o.await(ctx, "the voters to match the existing replicas", func() bool {
		agree := map[string]int{}
		for _, r := range all {
			voters := o.p.Voters(ctx, r.host)
			dead := slices.IndexFunc(voters, func(id string) bool { return !slices.Contains(all, replica{HostOf(id), id}) })
			if dead >= 0 && len(all) < o.floor() && len(all) != 3 {
				o.removeMember(ctx, r.host, voters[dead])
			}
			if dead < 0 && len(voters) >= min(len(all), 3) && slices.Contains(voters, r.id) {
				key := strings.Join(voters, " ")
				if agree[key]++; agree[key] > len(voters)/2 {
					return true
				}
			}
		}
		return false
	})
}

func (o *orchestrator) removeMember(ctx context.Context, via, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if o.p.RemoveMember(ctx, via, id) != nil {
		return false
	}
	o.r.Notef(via, "orchestrator: removed member %s", id)
	o.counts.Removed++
	return true
}

// watchMajority records the periods in which a running replica knows a voter set without an
// undisturbed majority. The takeover bounds do not apply then. If such a period lasts because
// too many voters were deleted, the recovery check fails.
func (o *orchestrator) watchMajority(ctx context.Context) {
	var over func()
	for sleep(ctx, 4*o.poll) {
		switch lost := !o.hasMajority(ctx); {
		case lost && over == nil:
			over = o.r.Fault(faultNoMajority, o.p.Nodes(), "no majority of the voters is undisturbed")
		case !lost && over != nil:
			over()
			over = nil
		}
	}
	if over != nil {
		over()
	}
}

func (o *orchestrator) hasMajority(ctx context.Context) bool {
	well := o.current()
	o.r.mu.Lock()
	for _, w := range o.r.h.Windows {
		if w.To == Never && w.Fault != FaultAbsent && w.Fault != faultNoMajority {
			well = slices.DeleteFunc(well, func(r replica) bool { return slices.Contains(w.Nodes, r.host) })
		}
	}
	o.r.mu.Unlock()
	known := false
	for _, r := range well {
		voters := o.p.Voters(ctx, r.host)
		n := len(voters)
		if n > 0 && len(slices.DeleteFunc(voters, func(id string) bool { return !slices.Contains(well, replica{HostOf(id), id}) })) <= n/2 {
			return false
		}
		known = known || n > 0
	}
	return known
}
