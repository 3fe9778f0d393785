package apptest

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

// A caller or a run that changes what it was given must not change the replicated state of its node.
func TestWorkers_ResultsAreCopies(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, ran := c.Node(0).App(), make(chan struct{})
		app.Worker("w", func(_ context.Context, r miwnode.WorkerRun) error {
			r.Args[0], r.Config[0] = "changed", '2'
			close(ran)
			<-r.Draining()
			return nil
		}, func(s *miwnode.WorkerSpec) {
			s.Args, s.Config, s.Env, s.Tags = []string{"a"}, []byte("1"), map[string]string{"K": "v"}, map[string]string{"k": "v"}
		})
		c.Node(0).Go(app.Run)
		<-ran
		ctx, workers := t.Context(), app.Workers()
		created, err := workers.Get(ctx, "w")
		if err != nil {
			t.Fatal(err)
		}
		stored, _ := app.Node().View().Worker(created.ID)
		if stored.Args[0] != "a" || string(stored.Config) != "1" {
			t.Errorf("the run has changed the record: args %q, config %s", stored.Args, stored.Config)
		}
		for name, read := range map[string]func() (miwnode.Worker, error){
			"Get by name": func() (miwnode.Worker, error) { return workers.Get(ctx, "w") },
			"Get by ID":   func() (miwnode.Worker, error) { return workers.Get(ctx, created.ID) },
			"WaitLoaded":  func() (miwnode.Worker, error) { return workers.WaitLoaded(ctx, "w") },
			"List": func() (miwnode.Worker, error) {
				all, err := workers.List(ctx)
				return all[0], err
			},
		} {
			before, _ := json.Marshal(stored)
			w, err := read()
			if err != nil {
				t.Fatal(err)
			}
			w.Restart, w.Args[0], w.Env[0].Value, w.Tags[0].Value, w.Current.Text, w.History[0].Text = name, name, name, name, name, name
			w.Config[0]++
			if after, _ := json.Marshal(stored); string(after) != string(before) {
				t.Errorf("a change to the result of %s has changed the record:\n%s\n%s", name, before, after)
			}
		}
	})
}
