package transport

import (
	"bytes"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/config/credential"
)

// withdrawalGrace is how long calls in flight may take to finish after the secret or CA of
// their connection is removed. It exceeds handshakeTimeout, so that it also covers a handshake
// that began before the removal.
const withdrawalGrace = handshakeTimeout + time.Second

// followCredentials closes the streams of peers whose secret or CA has been removed, until
// Close.
func (t *Transport) followCredentials() {
	if secret := (*keyReloader)(t.cfg.Secret); secret != nil {
		follow(t, secret, "secret", func(_, _ *credential.Keys) bool { return true })
		t.tasks.Go(func() {
			for t.sleep(syncutil.UntilTick(credential.ReloadInterval)) {
				secret.Current()
			}
		})
	} else if t.cfg.TLS != nil {
		follow(t, t.cfg.TLS.reloader(), "CA", func(old, next *credential.Certificate) bool { return !bytes.Equal(old.PEM[0], next.PEM[0]) })
	}
}

// follow starts a task that verifies the peers again after each reload for which
// trustChanged is true.
func follow[T any](t *Transport, r *credential.Reloader[T], name string, trustChanged func(old, next *T) bool) {
	changed, last := r.Changed(), r.Last()
	t.tasks.Go(func() {
		var sweeps []time.Time
		for {
			var due <-chan time.Time
			if len(sweeps) > 0 {
				due = time.After(time.Until(sweeps[0]))
			}
			select {
			case <-changed:
				changed = r.Changed()
				next := r.Last()
				if trustChanged(last, next) {
					sweeps = append(sweeps, time.Now().Add(withdrawalGrace))
				}
				last = next
				t.retireClients() // move calls to the new credentials before the old ones are removed
			case <-due:
				sweeps = sweeps[1:]
				t.closeUntrusted(name)
			case <-t.ctx.Done():
				return
			}
		}
	})
}

// closeUntrusted closes the streams of peers whose certificate a handshake would now refuse.
func (t *Transport) closeUntrusted(name string) {
	t.streams.mu.Lock()
	all := slices.Collect(maps.Keys(t.streams.open))
	t.streams.mu.Unlock()
	closed := 0
	for _, s := range all {
		if t.auth.verify(s.peerChain) != nil {
			_ = s.Close()
			closed++
		}
	}
	if closed > 0 {
		t.log.Info("closed connections that were authenticated with a removed "+name, "connections", closed)
	}
}
