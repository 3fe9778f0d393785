package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/miwtest"
)

func TestService(t *testing.T) {
	const token = "0123456789abcdef"
	file, err := os.ReadFile("../worker/ticker.wasm")
	if err != nil {
		t.Fatal(err)
	}
	module := string(file)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var replicas []http.Handler
		for i := range c.Len() {
			app := c.Node(i).App()
			replicas = append(replicas, declare(app, token))
			c.Node(i).Go(app.Run)
		}
		calls := 0
		call := func(method, path, token, body string, want int) string {
			t.Helper()
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, strings.NewReader(body))
			r.Header.Set("Authorization", "Bearer "+token)
			calls++
			if replicas[calls%len(replicas)].ServeHTTP(w, r); w.Code != want {
				t.Fatalf("%s %s: got %d, want %d: %s", method, path, w.Code, want, w.Body)
			}
			return strings.TrimSpace(w.Body.String())
		}
		call("POST", "/workers?name=a", "", module, 401)
		call("POST", "/workers?name=a", token, "", 400)
		path := "/workers/" + call("POST", "/workers?name=a", token, module, 200)
		expectOutput := func(word string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			if got := call("GET", path, token, "", 200); !strings.HasPrefix(got, "running\n") || !strings.Contains(got, word) {
				t.Fatalf("want a running worker that prints %q, got %s", word, got)
			}
		}
		expectOutput("tick")
		for _, method := range []string{"GET", "PUT", "DELETE"} {
			call(method, path, "wrong", module, 401)
		}
		call("PUT", path, token, "not a module", 400)
		expectOutput("tick")
		call("PUT", path, token, strings.ReplaceAll(module, "tick", "tock"), 200)
		expectOutput("tock")
		call("DELETE", path, token, "", 200)
		call("GET", path, token, "", 404)
	})
}
