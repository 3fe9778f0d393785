package lookup

import (
	"context"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/target"
	"github.com/miwnode/miwnode/internal/wire"
)

// matchWorkers returns the result of target.MatchWorkers for all workers.
func matchWorkers(ctx context.Context, a *cli.App, c *admin.Client, word string) ([]wire.Worker, error) {
	list := func(q url.Values) ([]wire.Worker, error) {
		var page wire.Workers
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/workers", Query: q}, &page)
		return page.Workers, err
	}
	var next []wire.Worker
	if target.WorkerIDPrefix.MatchString(word) {
		// List from just before the prefix, so that matching IDs come first.
		before := word[:len(word)-1] + string(word[len(word)-1]-1) + "\x7f"
		var err error
		if next, err = list(url.Values{"after": {before}, "limit": {"2"}}); err != nil {
			return nil, err
		}
	}
	named, err := list(url.Values{"name": {word}})
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(next, func(w wire.Worker) bool { return w.Name == word })
	return target.MatchWorkers(word, append(named, others...), func(w wire.Worker) (string, string) { return w.WorkerID, w.Name }), nil
}

// Worker resolves name to exactly one worker.
func Worker(ctx context.Context, a *cli.App, c *admin.Client, name string) (wire.Worker, error) {
	return workerOr(ctx, a, c, name, fsm.Errorf(fsm.CodeNotFound, "no worker %q; see miwnode workers", name))
}

// workerOr is like Worker, but returns none if no worker matches.
func workerOr(ctx context.Context, a *cli.App, c *admin.Client, name string, none error) (wire.Worker, error) {
	found, err := matchWorkers(ctx, a, c, name)
	switch {
	case err != nil:
		return wire.Worker{}, err
	case len(found) == 0:
		return wire.Worker{}, a.QualifyNotFound(ctx, c, none)
	case len(found) == 1:
		return found[0], nil
	}
	return wire.Worker{}, target.AmbiguousWorker(name, cli.Collect(found, func(w wire.Worker) string { return w.WorkerID }))
}

// workerID matches a complete worker ID.
var workerID = regexp.MustCompile(`^w[a-z2-7]{26}$`)

// LeaseKey resolves the --key of events and history. It returns the key of a worker if key
// names one and no lease has or had that key. what is "events" or "grants", for the notice
// that it prints.
func LeaseKey(ctx context.Context, a *cli.App, c *admin.Client, what, key string) (string, error) {
	word := strings.TrimPrefix(key, fsm.WorkersGroup+"/")
	if workerID.MatchString(word) { // the worker may have been deleted
		return fsm.WorkerKey(word), nil
	}
	found, err := matchWorkers(ctx, a, c, word)
	if err != nil || len(found) == 0 {
		return key, err
	}
	keys := cli.Collect(found, WorkerKey)
	var held wire.Leases
	if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/leases", Query: url.Values{"key": {key}}}, &held); err != nil {
		return key, err
	}
	var was wire.History
	if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/history", Query: url.Values{"key": {key}, "limit": {"1"}}}, &was); err != nil {
		return key, err
	}
	switch {
	case len(held.Leases)+len(was.Entries) > 0:
		a.Note("showing the %s of the lease %s; the worker with the same name has the key %s", what, key, strings.Join(keys, ", "))
	case len(keys) > 1:
		return key, fsm.Errorf(fsm.CodeInvalidArgument, "%d workers are named %s; specify one by its key: %s", len(keys), key, strings.Join(keys, ", "))
	default:
		a.Note("showing the %s of the worker %s, which has the key %s", what, word, keys[0])
		return keys[0], nil
	}
	return key, nil
}

// WorkerKey returns the key of the lease under which w runs.
func WorkerKey(w wire.Worker) string { return fsm.WorkerKey(w.WorkerID) }
