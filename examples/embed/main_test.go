package main

import (
	"context"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/node"
)

type writerFunc func(p []byte)

func (f writerFunc) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

func TestRunSendsMailAndStopsCleanly(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	sent := false
	defer log.SetOutput(log.Writer())
	log.SetOutput(writerFunc(func(p []byte) {
		if strings.Contains(string(p), "sending mail with fencing token") {
			sent = true
			cancel()
		}
	}))
	if err := run(ctx, node.Config{DataDir: t.TempDir(), Bind: "127.0.0.1:0"}); err != nil {
		t.Fatal(err)
	}
	if !sent {
		t.Error("the singleton did not run")
	}
}
