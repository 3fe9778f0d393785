package api_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
)

// notingNode records the TTLs of remote clients.
type notingNode struct {
	api.Node
	ttls chan time.Duration
}

func (n notingNode) NoteRemoteClient(ttl time.Duration) { n.ttls <- ttl }

func TestOpenSession_NotesRemoteClient(t *testing.T) {
	n := notingNode{startReady(t), make(chan time.Duration, 2)}
	socket := filepath.Join(t.TempDir(), api.SocketName)
	server, err := api.NewServer(n, api.ServerConfig{Socket: socket})
	if err != nil {
		t.Fatal(err)
	}
	running, stop := context.WithCancel(t.Context())
	stopped := make(chan error)
	go func() { stopped <- server.Run(running) }()
	req := api.Request{Method: "POST", Path: "/v1/sessions", Body: api.OpenSessionRequest{TTL: api.Duration(10 * time.Second)}}
	_, err = clientOf(t, socket, "").Do(t.Context(), req, nil)
	stop()
	if err := errors.Join(err, <-stopped); err != nil {
		t.Fatal(err)
	}
	serve(t, n).call("POST", "/v1/sessions", `{"ttl": "20s"}`).ok(201)
	if len(n.ttls) != 1 || <-n.ttls != 20*time.Second {
		t.Error("want only the session over TCP to be noted, with its TTL of 20s")
	}
}
