//go:build unix

package api_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
)

func modeOf(t *testing.T, path string) fs.FileMode {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Mode().Perm()
}

func dirWithMode(t *testing.T, mode fs.FileMode) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(dir, mode); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestServer_SocketAccess(t *testing.T) {
	t.Parallel()
	n, group := startReady(t), strconv.Itoa(os.Getegid())
	for _, c := range []struct {
		group                          string
		mode, dir, wantSocket, wantDir fs.FileMode
	}{
		{"", 0, 0o700, 0o600, 0o700},
		{"", 0o644, 0o700, 0o644, 0o700},
		{group, 0, 0o700, 0o660, 0o710},
		{group, 0o620, 0o755, 0o620, 0o755},
		{"", 0o660, 0o700, 0o660, 0o710},
		{"", 0o666, 0o700, 0o666, 0o711},
	} {
		dir := dirWithMode(t, c.dir)
		path := filepath.Join(dir, api.SocketName)
		if err := os.Mkdir(path+".d", 0o700); err != nil { // as after a crash
			t.Fatal(err)
		}
		runServer(t, n, api.ServerConfig{Socket: path, SocketGroup: c.group, SocketMode: c.mode, Listen: "127.0.0.1:0", Insecure: true})
		if socket, dir := modeOf(t, path), modeOf(t, dir); socket != c.wantSocket || dir != c.wantDir {
			t.Errorf("%+v: the socket has mode %v and its directory %v", c, socket, dir)
		}
		if entries, _ := os.ReadDir(dir); len(entries) != 1 {
			t.Errorf("%+v: the directory holds %v", c, entries)
		}
		client, err := admin.NewClient(admin.Config{Addr: path})
		if err != nil {
			t.Fatal(err)
		}
		status, err := client.Do(t.Context(), admin.Request{Method: "GET", Path: "/v1/status"}, nil)
		client.Close()
		if text := string(status); err != nil || strings.Contains(text, "the socket ") != (c.mode == 0o666) || !strings.Contains(text, "the HTTP API on") {
			t.Errorf("%+v: status %s, %v", c, status, err)
		}
	}
}

func TestServer_SocketAccessExposesNothing(t *testing.T) {
	t.Parallel()
	dir := dirWithMode(t, 0o700)
	secret := filepath.Join(dir, "secret")
	if err := os.WriteFile(secret, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(secret, 0o644); err != nil {
		t.Fatal(err)
	}
	_, err := api.NewServer(startReady(t), api.ServerConfig{Socket: filepath.Join(dir, api.SocketName), SocketMode: 0o660})
	if err == nil || !strings.Contains(err.Error(), "chmod go= "+secret) {
		t.Errorf("got %v", err)
	}
	if entries, _ := os.ReadDir(dir); len(entries) != 1 || modeOf(t, dir) != 0o700 {
		t.Errorf("the directory has mode %v and holds %v", modeOf(t, dir), entries)
	}
}

func TestServerConfig_SocketAccess(t *testing.T) {
	for want, cfg := range map[string]api.ServerConfig{
		"no such group":         {Socket: "s", SocketGroup: "no-such-group"},
		`is "-1"`:               {Socket: "s", SocketGroup: "-1"},
		"need write permission": {Socket: "s", SocketGroup: "0", SocketMode: 0o640},
		"SocketMode is 0060":    {Socket: "s", SocketMode: 0o060},
		"SocketMode is 1224":    {Socket: "s", SocketMode: 660},
		"need a Socket":         {SocketMode: 0o660},
		"is always served":      {Listen: "unix:///run/miw.sock"},
	} {
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", cfg, err, want)
		}
	}
}
