package api_test

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The log names the health endpoint, not the API, when its port is in use.
func TestHealthServer_PortInUse(t *testing.T) {
	testenv.SkipSlow(t)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	log := make(logLines, 16)
	s, err := api.NewHealthServer(startReady(t), taken.Addr().String(), api.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()

	log.await(t, "health endpoint port is in use")
	_ = taken.Close()
	log.await(t, "health endpoint listening")
}
