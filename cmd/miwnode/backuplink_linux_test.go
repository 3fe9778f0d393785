package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/miwtest"
)

func TestBackup_ToALink(t *testing.T) {
	var backup bytes.Buffer
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		if err := c.Node(0).Backup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
	})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = w.Write(backup.Bytes())
	}))
	defer server.Close()
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	open, err := os.Create(path("open"))
	if err := errors.Join(err, os.Mkdir(path("disk"), 0o700), os.WriteFile(path("disk/a"), nil, 0o600), os.WriteFile(path("disk/b"), nil, 0o600),
		os.Symlink("b", path("disk/latest")), os.WriteFile(path("notes"), []byte("keep me"), 0o600), syscall.Mkfifo(path("fifo"), 0o600)); err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	for _, tc := range []struct{ link, target, complaint string }{
		{"absolute", path("disk/a"), ""},
		{"earlier backup", "disk/a", ""},
		{"chain", "disk/latest", ""},
		{"dangling", "disk/none", "does not lead to a file"},
		{"loop", "loop", "does not lead to a file"},
		{"directory", "disk", "not a regular file"},
		{"pipe", "fifo", "not a regular file"},
		{"other file", "notes", "is not replaced"},
		{"descriptor", fmt.Sprint("/proc/self/fd/", open.Fd()), "- for standard output"},
	} {
		t.Run(tc.link, func(t *testing.T) {
			if err := os.Symlink(tc.target, path(tc.link)); err != nil {
				t.Fatal(err)
			}
			r := runWithStreams(t, nil, io.Discard, "backup", path(tc.link), "--addr", server.URL)
			if target, err := os.Readlink(path(tc.link)); target != tc.target {
				t.Errorf("the link was replaced: %v", err)
			}
			if tc.complaint != "" {
				r.ends(1).complains(tc.complaint)
			} else {
				r.ends(0)
			}
		})
	}
	for name, want := range map[string]string{"disk/a": backup.String(), "disk/b": backup.String(), "notes": "keep me"} {
		if got, err := os.ReadFile(path(name)); string(got) != want {
			t.Errorf("%s has %d bytes, want %d: %v", name, len(got), len(want), err)
		}
	}
}
