package harness

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	eventPaused = "workload.paused"
	// holdCheckInterval is how often EndHolds looks for new holds, and retries a resume.
	holdCheckInterval = 200 * time.Millisecond
)

// EndHolds resumes each workload that the cluster holds back, as an operator would, until ctx is done. Faults
// that come every few seconds can follow one workload by chance, and its hold would outlast the run. The
// time until the resume is recorded as a pause.
func EndHolds(ctx context.Context, r *Recorder, resume func(ctx context.Context, group, workload string) error) {
	for sleep(ctx, holdCheckInterval) {
		for _, key := range r.takeHolds() {
			over := r.Kept(faultKept, key, "hold of "+key)
			group, workload, _ := strings.Cut(key, "/")
			resumed := func() bool {
				ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
				defer cancel()
				err := resume(ctx, group, workload)
				return err == nil || errors.Is(err, fsm.ErrNotFound)
			}
			for !resumed() && sleep(ctx, holdCheckInterval) {
			}
			over()
		}
	}
}

// takeHolds returns the keys whose holds have begun since the previous call.
func (r *Recorder) takeHolds() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := r.holds
	r.holds = nil
	return keys
}

// resume resumes a workload through the first node that does so.
func (h *harness) resume(ctx context.Context, group, workload string) error {
	var err error = fsm.ErrNotReady
	for _, node := range h.Nodes() {
		steering := HTTPSteering{Name: group, Any: func() *HTTPEndpoint { return h.up(node) }}
		if err = steering.Steer(ctx, "resume", workload, ""); err == nil {
			break
		}
	}
	return err
}
