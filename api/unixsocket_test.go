package api_test

import (
	"path/filepath"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestClient_UnixURL(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), api.SocketName)
	runServer(t, startReady(t), api.ServerConfig{Socket: path})
	if err := statusOf(t, api.ClientConfig{Addr: "unix://" + path}); err != nil {
		t.Error(err)
	}
	for addr, want := range map[string]string{"unix:///run/miw.sock": "/run/miw.sock", "unix://n1/miw.sock": "n1/miw.sock"} {
		if c, err := api.NewClient(api.ClientConfig{Addr: addr}); err != nil || c.Addr() != want {
			t.Errorf("%s: got %v, %v, want the address %s", addr, c, err, want)
		}
	}
	if _, err := api.NewClient(api.ClientConfig{Addr: "unix://"}); err == nil {
		t.Error("unix:// without a path is accepted")
	}
}
