package dashboard

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func get(target string, header ...string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest("GET", target, nil)
	if len(header) > 0 {
		r.Header.Set(header[0], header[1])
	}
	Serve(w, r)
	return w
}

func TestServe_EveryFile(t *testing.T) {
	err := fs.WalkDir(files, "static", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		target := Path + strings.TrimPrefix(name, "static/")
		w := get(target)
		if w.Code != http.StatusOK || w.Header().Get("Content-Type") == "" {
			t.Errorf("GET %s = %d with type %q", target, w.Code, w.Header().Get("Content-Type"))
		}
		csp := w.Header().Get("Content-Security-Policy")
		if !strings.Contains(csp, "default-src 'none'") || !strings.Contains(csp, "frame-ancestors 'none'") || strings.Contains(csp, "unsafe") {
			t.Errorf("%s has the policy %q", target, csp)
		}
		if again := get(target, "If-None-Match", w.Header().Get("ETag")); again.Code != http.StatusNotModified {
			t.Errorf("GET %s with its ETag = %d, want 304", target, again.Code)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestServe_Paths(t *testing.T) {
	if w := get("/ui"); w.Code != http.StatusFound || w.Header().Get("Location") != "./ui/" {
		t.Errorf("GET /ui = %d to %q, want a relative redirect", w.Code, w.Header().Get("Location"))
	}
	if w := get("/ui/"); !strings.HasPrefix(w.Body.String(), "<!doctype html>") {
		t.Errorf("GET /ui/ = %d %q", w.Code, w.Body)
	}
	for _, target := range []string{"/ui/app", "/ui/app/", "/ui/missing.js", "/ui/../dashboard.go"} {
		if w := get(target); w.Code != http.StatusNotFound {
			t.Errorf("GET %s = %d, want 404", target, w.Code)
		}
	}
}
