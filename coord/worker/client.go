package worker

import (
	"context"
	"crypto/rand"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/shared/workerid"
)

// State is the part of a node through which a Client reads and changes the records of workers.
type State interface {
	// Submit proposes a command and returns its result once the local replica has applied it.
	// A refusal is a result with a code, not an error.
	Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error)
	// View returns the local replica of the replicated state.
	View() *fsm.View
}

// Node is the part of a node that a Client uses. *node.Node implements it, and documents the methods.
type Node interface {
	State
	Barrier(ctx context.Context) error
	ArtifactStore() *artifact.Store
	SpreadArtifact(ctx context.Context, d artifact.Digest) error
	ReadOutput(ctx context.Context, who fsm.Identity, query []byte) (reply []byte, err error)
}

// Worker is a worker and what is known about its run. A [Client] returns the replica's own record,
// which must not be modified. miwnode.Workers returns a copy.
type Worker struct {
	*fsm.Worker
	// InstanceID is the instance that holds the worker's lease, or "" if none does. The worker
	// is starting, running or stopping there.
	InstanceID string
	// Token is the token of that lease, or 0 if it is not held.
	Token uint64
	// Failing describes the worker's recent failures, or is nil if none are known.
	Failing *FailureStatus
	// Switching reports that a reload has succeeded, but that its first run has not begun, for
	// example because the previous run is still finishing.
	Switching bool
	// Lacks explains, for people, why no instance can load or run a worker that is waiting for
	// one, for example because none has its runtime. Otherwise it is empty.
	Lacks string
}

// Option modifies one request to the catalog.
type Option func(*request)

type request struct {
	etag     uint64
	by       string
	via      State // nil means the Client's own
	code     []byte
	settings Settings
}

// IfEtag makes the request fail with fsm.ErrETagMismatch unless the record has that etag.
// Create ignores it.
func IfEtag(etag uint64) Option { return func(r *request) { r.etag = etag } }

// By names the requester in events and in the history. The limit is 128 bytes.
func By(who string) Option { return func(r *request) { r.by = who } }

// Via proposes the request through s instead of the Client's node. An API can use it to attach
// its caller's options, such as an idempotency key. If the request has both a path and a digest,
// the API must have stored the file.
func Via(s State) Option { return func(r *request) { r.via = s } }

func requestOf(options []Option) request {
	var r request
	for _, set := range options {
		if set != nil {
			set(&r)
		}
	}
	return r
}

// Client reads and changes the catalog through a node, which need not run workers. Any node
// accepts any request: the request changes the replicated state, and the instance that holds
// the worker acts on the change. A Client is safe for concurrent use.
//
// A request returns once it is committed, without waiting for the load, start or stop that
// follows. Repeating a request changes nothing. A returned etag is the record's etag after the
// request. The errors are fsm.ErrNotFound, fsm.ErrETagMismatch, fsm.ErrWrongState,
// fsm.ErrInvalidArgument, fsm.ErrNoQuorum (not applied) and fsm.ErrUncertain (possibly
// applied; retry).
type Client struct {
	state State
	node  Node // nil if the Client has only the records
	// customFetcher means that a Catalog resolves sources itself, so a source need not be a file.
	customFetcher bool
}

// NewClient returns a Client that uses the node n.
func NewClient(n Node) *Client { return &Client{state: n, node: n} }

// NewRecordClient returns a Client that can neither store code nor read output.
func NewRecordClient(s State) *Client { return &Client{state: s} }

// Check validates s without changing anything, and reports problems as fsm.ErrInvalidArgument.
// Create calls it first.
func (c *Client) Check(s Spec) error {
	what := fmt.Sprintf("create worker %q", s.Name)
	if err := checkSettings(s.Env, s.Config); err != nil {
		return invalid(what, err)
	}
	if err := stall.Check(s.StallTimeout); err != nil {
		return invalid(what, fmt.Errorf("the stall timeout is %v: %w", s.StallTimeout, err))
	}
	if err := checkCode(s.Runtime, s.Source, s.Code); err != nil {
		return invalid(what, err)
	}
	if s.Code != nil {
		s.Source = artifact.Scheme + artifact.Digest{}.String() // Create computes the digest
	}
	return invalid(what, fsm.Check(s.op(newID(), ""), fsm.Version))
}

// Create records a worker, which an instance that has its runtime then loads. It returns the
// record as created, in state fsm.WorkerLoading.
//
// If the node serves artifacts, as that of a miwnode.App does, Create and Reload first store the
// code, or the local file that the source names, on a majority of the voters.
func (c *Client) Create(ctx context.Context, s Spec, options ...Option) (Worker, error) {
	if err := c.Check(s); err != nil {
		return Worker{}, err
	}
	r := requestOf(options)
	r.code = s.Code
	stored, err := c.storeCode(ctx, s.Runtime, Source{Text: s.Source, SHA256: s.SHA256}, r)
	if err != nil {
		return Worker{}, fmt.Errorf("create worker %q: %w", s.Name, err)
	}
	s.Source, s.SHA256 = stored.Text, stored.SHA256
	op := s.op(newID(), r.by)
	res, err := c.submit(ctx, r, fmt.Sprintf("create worker %q", s.Name), op)
	if err != nil {
		return Worker{}, err
	}
	op.WorkerId = res.WorkerId // for a repeated request, the ID from the first one
	return Worker{Worker: s.record(op, res)}, nil
}

// Start requests that the worker run, at once or as soon as it is loaded. If its load failed,
// Start returns fsm.ErrWrongState; reload the worker instead.
func (c *Client) Start(ctx context.Context, id string, options ...Option) (etag uint64, err error) {
	r := requestOf(options)
	return c.change(ctx, r, "start", id, &fsm.StartWorker{WorkerId: id, Etag: r.etag, By: r.by})
}

// Stop requests that the worker stop, and withdraws any pending start request.
func (c *Client) Stop(ctx context.Context, id string, options ...Option) (etag uint64, err error) {
	r := requestOf(options)
	return c.change(ctx, r, "stop", id, &fsm.StopWorker{WorkerId: id, Etag: r.etag, By: r.by})
}

// Reload loads the worker's code again. A running worker keeps its old code until the new code
// is ready, and also if the load fails. A worker whose load had failed keeps its start
// request, and a failed worker runs again. The option [With] also changes the settings. Reload
// returns fsm.ErrWrongState while the worker is loading.
func (c *Client) Reload(ctx context.Context, id string, s Source, options ...Option) (etag uint64, err error) {
	r := requestOf(options)
	if s, err = c.storeNewCode(ctx, id, s, r); err != nil {
		return 0, fmt.Errorf("reload worker %s: %w", id, err)
	}
	return c.reload(ctx, id, s, r)
}

// SetTags replaces all tags of the worker.
func (c *Client) SetTags(ctx context.Context, id string, tags map[string]string, options ...Option) (etag uint64, err error) {
	r := requestOf(options)
	return c.change(ctx, r, "set the tags of", id, &fsm.SetWorkerTags{WorkerId: id, Tags: fsm.LabelsOf(tags), Etag: r.etag, By: r.by})
}

// Delete removes the worker, whatever its state. A running worker is asked to stop. The ID is
// never reused, unless a miwnode.App declares the worker again.
func (c *Client) Delete(ctx context.Context, id string, options ...Option) error {
	r := requestOf(options)
	_, err := c.change(ctx, r, "delete", id, &fsm.DeleteWorker{WorkerId: id, Etag: r.etag, By: r.by})
	return err
}

// Get reads a worker from the local replica.
func (c *Client) Get(id string) (Worker, error) {
	v := c.state.View()
	w, known := v.Worker(id)
	if !known {
		return Worker{}, fsm.Errorf(fsm.CodeNotFound, "no worker %s", id)
	}
	return workerFromView(v, w), nil
}

// Filter selects the workers that List yields. A worker must match every field.
type Filter struct {
	Tags    map[string]string
	State   fsm.WorkerState // 0 = any
	Runtime string          // "" = any
	After   string          // only those with a greater ID
}

// List yields the matching workers in the local replica, ordered by ID.
func (c *Client) List(f Filter) iter.Seq[Worker] {
	return func(yield func(Worker) bool) {
		v := c.state.View()
		for w := range v.Workers(f.After) {
			if f.matches(w) && !yield(workerFromView(v, w)) {
				return
			}
		}
	}
}

func (f Filter) matches(w *fsm.Worker) bool {
	if f.State != 0 && w.State != f.State || f.Runtime != "" && w.Runtime != f.Runtime {
		return false
	}
	for k, v := range f.Tags {
		i, found := slices.BinarySearchFunc(w.Tags, k, func(l fsm.Label, k string) int { return strings.Compare(l.Key, k) })
		if !found || w.Tags[i].Value != v {
			return false
		}
	}
	return true
}

func workerFromView(v *fsm.View, w *fsm.Worker) Worker {
	s := Worker{Worker: w}
	if l, ok := v.Lease(fsm.WorkerKey(w.ID)); ok && l.Group == fsm.WorkersGroup {
		s.InstanceID, s.Token = l.Who.InstanceID, l.Token
	}
	s.Failing, s.Lacks = failureStatus(v, s), lacks(v, s)
	if last := lastReport(v, s); last != nil {
		s.Switching = w.Wanted() && last.Outcome == runReloading
	}
	return s
}

func (c *Client) change(ctx context.Context, r request, what, id string, op fsm.Op) (etag uint64, err error) {
	res, err := c.submit(ctx, r, fmt.Sprintf("%s worker %s", what, id), op)
	if err != nil {
		return 0, err
	}
	return res.Total, nil
}

func (c *Client) submit(ctx context.Context, r request, what string, op fsm.Op) (*fsm.Result, error) {
	state := c.state
	if r.via != nil {
		state = r.via
	}
	res, err := submit(ctx, state, op)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	return res, nil
}

// submit proposes op and converts a refusal to an error.
func submit(ctx context.Context, s State, op fsm.Op) (*fsm.Result, error) {
	res, err := s.Submit(ctx, op)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	return res, err
}

// newID returns a random, unique worker ID.
func newID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return workerid.Encode(b)
}

// op returns the command that creates the worker.
func (s Spec) op(id, by string) *fsm.CreateWorker {
	return &fsm.CreateWorker{
		WorkerId: id, Name: s.Name, Runtime: s.Runtime, Source: s.Source, Sha256: strings.ToLower(s.SHA256),
		Args: s.Args, Env: fsm.LabelsOf(s.Env), Config: s.Config, Tags: fsm.LabelsOf(s.Tags), Restart: s.Restart, Start: s.Start, By: by,
		StallTimeoutMs: s.StallTimeout.Milliseconds(),
	}
}

// record returns the worker as op created it.
func (s Spec) record(op *fsm.CreateWorker, res *fsm.Result) *fsm.Worker {
	w := &fsm.Worker{
		ID: op.WorkerId, Name: op.Name, Runtime: op.Runtime, Next: &fsm.Source{Text: op.Source, SHA256: op.Sha256, By: op.By},
		Args: slices.Clone(s.Args), Env: labels(s.Env), Config: slices.Clone(s.Config), Tags: labels(s.Tags), Restart: s.Restart,
		State: fsm.WorkerLoading, StartRequested: s.Start, Attempt: 1, Etag: res.Total, Revision: res.Revision,
		StallTimeout: s.StallTimeout.Truncate(time.Millisecond),
	}
	if w.Restart == "" {
		w.Restart = RestartOnFailure
	}
	w.History = []fsm.Source{*w.Next}
	return w
}

func labels(m map[string]string) []fsm.Label {
	all := make([]fsm.Label, 0, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		all = append(all, fsm.Label{Key: k, Value: m[k]})
	}
	return all
}
