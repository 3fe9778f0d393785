package api_test

import (
	"path/filepath"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
)

func TestClient_UnixURL(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), api.SocketName)
	runServer(t, startReady(t), api.ServerConfig{Socket: path})
	if err := statusOf(t, admin.Config{Addr: "unix://" + path}); err != nil {
		t.Error(err)
	}
	for addr, want := range map[string]string{"unix:///run/miw.sock": "/run/miw.sock", "unix://n1/miw.sock": "n1/miw.sock"} {
		if c, err := admin.NewClient(admin.Config{Addr: addr}); err != nil || c.Addr() != want {
			t.Errorf("%s: got %v, %v, want the address %s", addr, c, err, want)
		}
	}
	if _, err := admin.NewClient(admin.Config{Addr: "unix://"}); err == nil {
		t.Error("unix:// without a path is accepted")
	}
}
