package apptest

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/miwnode/miwnode"
)

// BenchmarkKeyedSet times one call of Set with values that hold a slice and a map. The App does not run.
func BenchmarkKeyedSet(b *testing.B) {
	for _, n := range []int{100, 10000} {
		for _, change := range []string{"unchanged", "one-value", "one-key"} {
			b.Run(fmt.Sprintf("%s-of-%d", change, n), func(b *testing.B) {
				app, err := miwnode.New(func(c *miwnode.Config) { c.Node.DataDir, c.Logger = b.TempDir(), slog.New(slog.DiscardHandler) })
				if err != nil {
					b.Fatal(err)
				}
				k, keys := app.Keyed("tenants", holdTenant), tenantKeys(n, 0, 0)
				lists := [2]map[string]tenant{tenantsOf("1", keys...), tenantsOf("1", keys...)}
				switch change {
				case "one-value":
					lists[1][keys[0]] = tenant{password: "2"}
				case "one-key":
					delete(lists[1], keys[0])
				}
				_ = k.Set(tenantsOf("1", keys...))
				b.ReportAllocs()
				for i := 1; b.Loop(); i++ {
					if err := k.Set(lists[i%2]); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
