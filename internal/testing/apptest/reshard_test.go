package apptest

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/miwnode/miwnode"
)

// An example cannot be imported, so TestShards_ReshardingKeepsTheState runs the copy below.
func TestShards_ReshardingMatchesItsExample(t *testing.T) {
	code := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		_, code, _ := strings.Cut(string(text), "\nfunc declareResharded(")
		return code
	}
	const example = "../../../example_reshard_test.go"
	if want := code(example); want == "" || code("reshard_test.go") != want {
		t.Errorf("reshard_test.go differs from %s: copy it from declareResharded to the end", example)
	}
}

func declareResharded(app *miwnode.App, serveShard func(context.Context, string, *miwnode.Lease) error) *miwnode.Group {
	counts := app.Group("counts-v2", miwnode.Shards(8), serveShard)
	app.Once("reshard-counts-v2", func(ctx context.Context, _ *miwnode.Lease) error {
		return reshard(ctx, app, "counts", miwnode.Shards(4), counts)
	})
	return counts
}

// reshard copies checkpoints that are JSON objects with one field for each ID. It does not change
// the old ones, so it is safe to repeat.
func reshard(ctx context.Context, app *miwnode.App, from string, shards []string, to *miwnode.Group) error {
	holding := func(key string, f func(*miwnode.Lease) error) error {
		l, err := app.Acquire(ctx, key, miwnode.Try()) // fails while a replica runs the shard
		if err != nil {
			return err
		}
		return errors.Join(f(l), l.Release(ctx))
	}
	byKey := map[string]map[string]json.RawMessage{}
	for _, shard := range shards {
		var byID map[string]json.RawMessage
		err := holding(from+"/"+shard, func(l *miwnode.Lease) error {
			saved, err := l.LastCheckpoint(ctx)
			if saved == nil {
				return err
			}
			return json.Unmarshal(saved, &byID)
		})
		if err != nil {
			return err
		}
		for id, state := range byID {
			key := to.ShardKey(id)
			if byKey[key] == nil {
				byKey[key] = map[string]json.RawMessage{}
			}
			byKey[key][id] = state
		}
	}
	for key, byID := range byKey {
		state, err := json.Marshal(byID)
		if err != nil {
			return err
		}
		if err := holding(key, func(l *miwnode.Lease) error { return l.Checkpoint(ctx, state) }); err != nil {
			return err
		}
	}
	return nil
}
