package schedule_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/cputime"
)

// BenchmarkScrape measures the reads of 5,000 schedules, each with an expression of its own.
func BenchmarkScrape(b *testing.B) {
	entries, hour := map[string]string{}, (time.Now().UTC().Hour()+12)%24
	for i := range 5000 {
		entries[fmt.Sprint("tenant-", i)] = fmt.Sprintf("%d %d %d * *", i%60, (hour+i/60/28)%24, 1+i/60%28)
	}
	n := realSchedulers(b, func(s *Scheduler) error {
		table, err := s.NewTable(Definition{Name: "reports", Func: taking(0)})
		if err != nil {
			return err
		}
		return table.Set(entries)
	})[0]
	for n.View().JobCount() < len(entries) {
		_ = syncutil.Sleep(b.Context(), 50*time.Millisecond)
	}
	_ = syncutil.Sleep(b.Context(), 5*time.Second) // until they are balanced
	h := api.Handler(n, api.WithToken("token"))
	for _, path := range []string{"metrics", "v1/schedules?limit=5000"} {
		b.Run(path, func(b *testing.B) {
			b.ReportAllocs()
			before := cputime.Used(b)
			for b.Loop() {
				w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/"+path, nil)
				r.Header.Set("Authorization", "Bearer token")
				if h.ServeHTTP(w, r); w.Code != http.StatusOK {
					b.Fatalf("status %d: %s", w.Code, w.Body)
				}
				b.SetBytes(int64(w.Body.Len()))
			}
			b.ReportMetric(1000*(cputime.Used(b)-before).Seconds()/float64(b.N), "cpu-ms/op")
		})
	}
}
