package main

import (
	"context"
	"net/url"
	"regexp"
	"strings"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

// workerIDStart is an ID of a worker, or so much of one as no name is by chance:
// all IDs begin with w, and seven more characters are 35 random bits.
var workerIDStart = regexp.MustCompile(`^w[a-z2-7]{7,26}$`)

// workersCalled are the workers that a word may mean: the one of that ID, else
// those of that name, else those whose ID begins so.
func (a *app) workersCalled(ctx context.Context, c *api.Client, word string) ([]api.Worker, error) {
	list := func(q url.Values) ([]api.Worker, error) {
		var page api.Workers
		_, err := a.call(ctx, c, api.Request{Method: "GET", Path: "/v1/workers", Query: q}, &page)
		return page.Workers, err
	}
	var begun []api.Worker
	if workerIDStart.MatchString(word) {
		// IDs that begin so come right behind what they begin with.
		before := word[:len(word)-1] + string(word[len(word)-1]-1) + "\x7f"
		next, err := list(url.Values{"after": {before}, "limit": {"2"}})
		if err != nil {
			return nil, err
		}
		for _, w := range next {
			if w.WorkerID == word {
				return []api.Worker{w}, nil
			}
			if strings.HasPrefix(w.WorkerID, word) {
				begun = append(begun, w)
			}
		}
	}
	if named, err := list(url.Values{"name": {word}}); err != nil || len(named) > 0 {
		return named, err
	}
	return begun, nil
}

// worker finds the one worker that a person means.
func (a *app) worker(ctx context.Context, c *api.Client, name string) (api.Worker, error) {
	found, err := a.workersCalled(ctx, c, name)
	switch {
	case err != nil:
		return api.Worker{}, err
	case len(found) == 0:
		return api.Worker{}, fsm.Errorf(fsm.CodeNotFound, "there is no worker %q; miwnode workers lists them", name)
	case len(found) == 1:
		return found[0], nil
	}
	var ids []string
	for _, w := range found {
		ids = append(ids, w.WorkerID)
	}
	return api.Worker{}, fsm.Errorf(fsm.CodeInvalidArgument, "%q means any of %s; write the ID", name, strings.Join(ids, ", "))
}
