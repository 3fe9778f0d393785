package harness

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// CatalogEndpoint is the worker API of one node. A non-empty key is an idempotency key, and an
// etag of 0 matches any. Errors are as for [Endpoint].
type CatalogEndpoint interface {
	Create(ctx context.Context, key, by string, w NewWorker) (id string, etag uint64, err error)
	// Change starts, stops, reloads, tags or deletes a worker.
	Change(ctx context.Context, key, by string, c WorkerChange) (etag uint64, err error)
	// Show reads a worker. It is linearizable.
	Show(ctx context.Context, id string) (w WorkerSeen, etag uint64, err error)
}

// NewWorker is a worker to be created.
type NewWorker struct {
	Name, Source string
	Tags         map[string]string
	Start        bool
}

// WorkerChange is a request to change a worker.
type WorkerChange struct {
	Kind   Kind
	ID     string
	Etag   uint64
	Source string            // for a reload; "" reloads the same source
	Tags   map[string]string // for a tag
}

// TagText formats tags as a history stores them.
func TagText(tags map[string]string) string {
	var all []string
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		all = append(all, k+"="+tags[k])
	}
	return strings.Join(all, ",")
}

// CatalogPool is the set of workers shared by the operators of one cluster.
type CatalogPool struct {
	Most  int // maximum number of workers to create
	Alive int // approximate maximum at one time

	mu      sync.Mutex
	ids     []string          // guarded by mu; workers not known to be deleted
	gone    []string          // guarded by mu
	etags   map[string]uint64 // guarded by mu; the latest etag seen
	created int               // guarded by mu
}

func (p *CatalogPool) put(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ids = append(p.ids, id)
}

func (p *CatalogPool) remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.ids, id); i >= 0 {
		p.ids = slices.Delete(p.ids, i, i+1)
		p.gone = append(p.gone, id)
	}
}

func (p *CatalogPool) saw(id string, etag uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.etags == nil {
		p.etags = map[string]uint64{}
	}
	p.etags[id] = max(p.etags[id], etag)
}

func (p *CatalogPool) etag(id string) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.etags[id]
}

// reserve reports whether another worker may be created, and counts it if so.
func (p *CatalogPool) reserve() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.created >= p.Most || len(p.ids) >= p.Alive {
		return false
	}
	p.created++
	return true
}

// pick returns a random worker, occasionally a deleted one, or "" if there is none.
func (p *CatalogPool) pick(rng *rand.Rand) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	from := p.ids
	if len(p.gone) > 0 && rng.IntN(12) == 0 {
		from = p.gone
	}
	if len(from) == 0 {
		return ""
	}
	return from[rng.IntN(len(from))]
}

// all returns every worker that is known to have been created.
func (p *CatalogPool) all() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Concat(p.ids, p.gone)
}

// CatalogOperator creates, starts, stops, reloads, tags, deletes and reads workers at random,
// through any node. Some calls require an etag, and some are retried under an idempotency key.
type CatalogOperator struct {
	Name     string
	R        *Recorder
	Rng      *rand.Rand // owned by Run
	Nodes    []string
	Endpoint func(node string) CatalogEndpoint // returns nil while the node is down
	Pool     *CatalogPool
	Sources  []string
	// CallTimeout is the longest timeout of a call, and Pause the longest time between two
	// calls.
	CallTimeout, Pause time.Duration

	stream *Stream // nil before the first call
	calls  int
}

// Run issues calls until ctx is done, which also cancels a call in flight.
func (o *CatalogOperator) Run(ctx context.Context) {
	for sleep(ctx, draw(o.Rng, o.Pause/20, o.Pause)) {
		id := o.Pool.pick(o.Rng)
		switch d := o.Rng.IntN(100); {
		case d < 20 || id == "":
			if o.Pool.reserve() {
				o.create(ctx)
			}
		case d < 45:
			o.change(ctx, WorkerChange{Kind: KindStart, ID: id})
		case d < 57:
			o.change(ctx, WorkerChange{Kind: KindStop, ID: id})
		case d < 67:
			c := WorkerChange{Kind: KindReload, ID: id}
			if o.Rng.IntN(3) > 0 {
				c.Source = o.Sources[o.Rng.IntN(len(o.Sources))]
			}
			o.change(ctx, c)
		case d < 75:
			o.change(ctx, WorkerChange{Kind: KindTag, ID: id, Tags: o.tags()})
		case d < 80:
			o.change(ctx, WorkerChange{Kind: KindDelete, ID: id})
		default:
			o.show(ctx, id)
		}
	}
}

func (o *CatalogOperator) tags() map[string]string {
	return map[string]string{"team": fmt.Sprint(o.Rng.IntN(3))}
}

// nextCallName returns a unique name for the next call.
func (o *CatalogOperator) nextCallName() string {
	o.calls++
	return fmt.Sprintf("%s.%d", o.Name, o.calls)
}

// call records a call on the operator's stream.
func (o *CatalogOperator) call(op Op) *Pending {
	if o.stream == nil {
		o.stream = o.R.Stream(o.Name)
	}
	return o.stream.Call(op)
}

func (o *CatalogOperator) create(ctx context.Context) {
	by := o.nextCallName()
	w := NewWorker{Name: "w-" + by, Source: o.Sources[o.Rng.IntN(len(o.Sources))], Start: o.Rng.IntN(3) == 0}
	if o.Rng.IntN(2) == 0 {
		w.Tags = o.tags()
	}
	p := o.call(Op{Kind: KindCreate, By: by, Worker: &WorkerSeen{Name: w.Name, Source: w.Source, StartRequested: w.Start, Tags: TagText(w.Tags)}})
	var id string
	var etag uint64
	err := o.send(ctx, p, by, func(ctx context.Context, e CatalogEndpoint, key string) (err error) {
		id, etag, err = e.Create(ctx, key, by, w)
		return err
	})
	if err == nil {
		p.op.Key = fsm.WorkerKey(id)
		o.Pool.put(id)
		o.Pool.saw(id, etag)
	}
	recordOutcome(p, err, etag, 0)
}

// CreateStarted creates a worker through one node and starts it through another. It is for
// scripted tests.
func (o *CatalogOperator) CreateStarted(ctx context.Context, w NewWorker) (id string, err error) {
	by := o.nextCallName()
	p := o.call(Op{Kind: KindCreate, By: by, Worker: &WorkerSeen{Name: w.Name, Source: w.Source}})
	id, etag, err := o.Endpoint(o.Nodes[0]).Create(ctx, "", by, w)
	if err == nil { // otherwise the checks find the worker by its name
		p.op.Key = fsm.WorkerKey(id)
	}
	if recordOutcome(p, err, etag, 0); err != nil {
		return "", err
	}
	o.Pool.put(id)
	return id, o.Do(ctx, o.Nodes[1], WorkerChange{Kind: KindStart, ID: id})
}

// Do makes one change, other than a delete, through the given node. It is for scripted tests.
func (o *CatalogOperator) Do(ctx context.Context, node string, c WorkerChange) error {
	by := o.nextCallName()
	p := o.call(Op{Kind: c.Kind, Key: fsm.WorkerKey(c.ID), By: by, Worker: &WorkerSeen{Source: c.Source, Tags: TagText(c.Tags)}})
	etag, err := o.Endpoint(node).Change(ctx, "", by, c)
	recordOutcome(p, err, etag, 0)
	return err
}

func (o *CatalogOperator) change(ctx context.Context, c WorkerChange) {
	by := o.nextCallName()
	if o.Rng.IntN(4) == 0 {
		c.Etag = o.Pool.etag(c.ID)
	}
	p := o.call(Op{Kind: c.Kind, Key: fsm.WorkerKey(c.ID), By: by, Token: c.Etag, Worker: &WorkerSeen{Source: c.Source, Tags: TagText(c.Tags)}})
	var etag uint64
	err := o.send(ctx, p, by, func(ctx context.Context, e CatalogEndpoint, key string) (err error) {
		etag, err = e.Change(ctx, key, by, c)
		return err
	})
	if c.Kind == KindDelete && (err == nil || fsm.CodeOf(err) == fsm.CodeNotFound) { // an earlier response may have been lost
		o.Pool.remove(c.ID)
		etag = 0
	}
	if err == nil {
		o.Pool.saw(c.ID, etag)
	}
	recordOutcome(p, err, etag, 0)
}

func (o *CatalogOperator) show(ctx context.Context, id string) {
	p := o.call(Op{Kind: KindShow, Key: fsm.WorkerKey(id)})
	err := o.once(ctx, p, func(ctx context.Context, e CatalogEndpoint) error {
		w, etag, err := e.Show(ctx, id)
		p.op.Worker, p.op.Got = &w, etag
		o.Pool.saw(id, etag)
		return err
	})
	recordOutcome(p, err, p.op.Got, 0)
}

// send makes a call either once, or with retries through random nodes under an idempotency
// key. If an attempt was uncertain and no later one succeeds or is refused, the outcome is
// uncertain.
func (o *CatalogOperator) send(ctx context.Context, p *Pending, by string, call func(context.Context, CatalogEndpoint, string) error) error {
	key, tries := "", 1
	if o.Rng.IntN(2) == 0 {
		key, tries = "key-"+by, 12
	}
	var uncertain error
	for {
		err := o.once(ctx, p, func(ctx context.Context, e CatalogEndpoint) error { return call(ctx, e, key) })
		switch outcomeOf(err) {
		case Uncertain:
			uncertain = err
		case OK, Refused:
			// Under a key, every attempt returns the result of the first one applied.
			return err
		}
		if tries--; tries == 0 || !sleep(ctx, draw(o.Rng, 50*time.Millisecond, 500*time.Millisecond)) {
			if uncertain != nil {
				return uncertain
			}
			return err
		}
	}
}

// once makes one attempt through a node that is up.
func (o *CatalogOperator) once(ctx context.Context, p *Pending, call func(context.Context, CatalogEndpoint) error) error {
	for _, i := range o.Rng.Perm(len(o.Nodes)) {
		if e := o.Endpoint(o.Nodes[i]); e != nil {
			p.op.Node = o.Nodes[i]
			ctx, cancel := context.WithTimeout(ctx, draw(o.Rng, o.CallTimeout/4, o.CallTimeout))
			defer cancel()
			return call(ctx, e)
		}
	}
	return fsm.Errorf(fsm.CodeNotReady, "no node is up")
}

// CatalogAtRest records a final read of every worker in p and in more, for the lost-start
// check. Call it after all faults are healed.
func CatalogAtRest(ctx context.Context, r *Recorder, e CatalogEndpoint, p *CatalogPool, more []string) error {
	ids := append(p.all(), more...)
	slices.Sort(ids)
	s := r.Stream(finalReader)
	for _, id := range slices.Compact(ids) {
		call := s.Call(Op{Kind: KindShow, Key: fsm.WorkerKey(id)})
		w, etag, err := e.Show(ctx, id)
		call.op.Worker = &w
		if o := recordOutcome(call, err, etag, 0); o != OK && o != Refused {
			return fmt.Errorf("final read of worker %s: %w", id, err)
		}
	}
	return nil
}

// CrashDriver returns a fault that kills the node that is loading a worker, and restarts it on
// healing. driver returns that node, or "" to use the step's target.
func CrashDriver(driver func() string) Fault {
	hit := map[time.Duration]string{} // by Step.At
	return Fault{
		Name: "crash-driver", Needs: []Verb{VerbCrash}, Weight: 14,
		Hits: func(_ *Nemesis, s Step) []string {
			if hit[s.At] = driver(); hit[s.At] == "" {
				hit[s.At] = s.Node
			}
			return []string{hit[s.At]}
		},
		Inject: func(_ context.Context, n *Nemesis, s Step) error { n.C.Crash(hit[s.At]); return nil },
		Heal:   func(_ context.Context, n *Nemesis, s Step) error { return n.C.Start(hit[s.At], false) },
	}
}
