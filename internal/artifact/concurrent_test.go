package artifact_test

import (
	"context"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/artifact"
)

// A hung URL blocks no other way to get its digest, and its own caller returns once the
// artifact has arrived.
func TestWeb_HungSource(t *testing.T) {
	for _, other := range []string{"URL", "peer", "upload"} {
		t.Run(other, func(t *testing.T) {
			t.Parallel()
			hung := make(chan struct{})
			server, roots := origin(t, func(w http.ResponseWriter, q *http.Request) {
				if q.URL.Path != "/hung" {
					serveHello(w, q)
					return
				}
				_, _ = io.WriteString(w, "wrong")
				w.(http.Flusher).Flush()
				close(hung)
				<-q.Context().Done()
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			s, dir := open(t)
			d := digest(t, helloDigest)
			web := artifact.NewWeb(artifact.WebConfig{AllowPrivate: true, RootCAs: roots, StallTimeout: time.Hour})
			first := make(chan error, 1)
			go func() { first <- web.Fetch(ctx, s, server.URL+"/hung", d, 13) }()
			<-hung
			requirePrivate(t, dir)

			var err error
			switch other {
			case "URL":
				err = web.Fetch(ctx, s, server.URL, d, 13)
			case "peer":
				err = s.Fill(ctx, d, 13, writes(hello, nil))
			case "upload":
				_, _, err = s.Put(strings.NewReader(hello), 13)
			}
			if err != nil {
				t.Fatalf("beside the hung URL: %v", err)
			}
			if err := <-first; err != nil || ctx.Err() != nil {
				t.Fatalf("the hung URL: error %v, context %v", err, ctx.Err())
			}
			if read(t, s, d) != hello || names(t, dir) != helloDigest {
				t.Errorf("the directory has %q", names(t, dir))
			}
			requirePrivate(t, dir)
		})
	}
}

// A failing URL does not discard what peers have sent so far.
func TestWeb_KeepsPart(t *testing.T) {
	server, roots := origin(t, http.NotFound)
	s, dir := open(t)
	d := digest(t, helloDigest)
	_ = s.Fill(t.Context(), d, 13, writes(hello[:5], errBroken))
	requirePrivate(t, dir)
	web := artifact.NewWeb(artifact.WebConfig{AllowPrivate: true, RootCAs: roots})
	if err := web.Fetch(t.Context(), s, server.URL, d, 13); err == nil {
		t.Fatal("the fetch succeeded")
	}
	if err := s.Fill(t.Context(), d, 13, writes(hello[5:], nil)); err != nil {
		t.Error(err)
	}
}

// A part is removed when its artifact arrives another way, during its Fill or afterwards.
func TestStore_ObsoletePart(t *testing.T) {
	for _, during := range []bool{false, true} {
		s, dir := open(t)
		err := s.Fill(t.Context(), digest(t, helloDigest), 13, func(*artifact.Part) error {
			if during {
				put(t, s, hello)
			}
			return errBroken
		})
		if !during {
			put(t, s, hello)
		}
		if (err == nil) != during || names(t, dir) != helloDigest {
			t.Errorf("during %v: error %v, directory %q", during, err, names(t, dir))
		}
	}
}

func writes(content string, then error) func(*artifact.Part) error {
	return func(p *artifact.Part) error {
		if _, err := io.WriteString(p, content); err != nil {
			return err
		}
		return then
	}
}

// requirePrivate checks that other users have no access to dir or its files.
func requirePrivate(t *testing.T, dir string) {
	t.Helper()
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
