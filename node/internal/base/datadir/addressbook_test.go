package datadir

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// Addresses of non-members expire, but only while the members are known.
func TestScenario_AddressBookPruning(t *testing.T) {
	t.Run("dead_and_foreign_nodes_are_forgotten", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f, err := Open(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			defer f.Release()
			b, err := OpenAddressBook(f)
			if err != nil {
				t.Fatal(err)
			}
			for k := range 30 {
				b.Learn(fmt.Sprint("dead-", k), fmt.Sprintf("10.77.0.%d:7400", k+1), 7)
			}
			b.Learn("member", "10.0.0.1:7400", 1)
			b.Learn("silent member", "10.0.0.2:7400", 1)
			b.Learn("joining", "10.0.0.3:7400", 1)
			var known atomic.Bool // whether the members are known
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() {
				done <- b.Run(ctx, func() []raft.Server {
					if !known.Load() {
						return nil
					}
					return []raft.Server{{ID: "member"}, {ID: "silent member"}}
				})
			}()
			saved := func() []string {
				t.Helper()
				synctest.Wait()
				again, err := OpenAddressBook(f)
				if err != nil {
					t.Fatal(err)
				}
				return slices.Sorted(maps.Keys(again.all()))
			}
			time.Sleep(time.Hour)
			if got := saved(); len(got) != 33 {
				t.Errorf("while the members are unknown, %d of 33 entries are left", len(got))
			}
			b.Learn("joining", "10.0.0.3:7400", 1)
			synctest.Wait()
			known.Store(true)
			time.Sleep(2 * time.Minute)
			if got, want := saved(), []string{"joining", "member", "silent member"}; !slices.Equal(got, want) {
				t.Errorf("the book has %q, want %q", got, want)
			}
			time.Sleep(addressRetention)
			if got, want := saved(), []string{"member", "silent member"}; !slices.Equal(got, want) {
				t.Errorf("later the book has %q, want %q", got, want)
			}
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	})
}
