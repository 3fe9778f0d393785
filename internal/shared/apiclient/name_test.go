package apiclient

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestDo_NameWithASlashOnAnOlderNode(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("name") {
			http.Error(w, `{"error":{"code":"invalid_argument","message":"unknown parameter \"name\"; valid parameters: timeout"}}`, http.StatusBadRequest)
			return
		}
		fmt.Fprintf(w, `{"revision":1,"path":%q}`, r.RequestURI)
	}))
	defer s.Close()
	c, err := New(s.URL, "")
	if err != nil {
		t.Fatal(err)
	}
	var got struct{ Path string }
	if _, err := c.Do(t.Context(), Request{Method: "DELETE", Path: "/v1/schedules/a%2Fb"}, &got); err != nil || got.Path != "/v1/schedules/a%2Fb" {
		t.Errorf("the node got %q, error %v", got.Path, err)
	}
	for _, name := range []string{"a%2F..%2Fb", "%2Fb", ".."} {
		if _, err := c.Do(t.Context(), Request{Method: "DELETE", Path: "/v1/schedules/" + name}, nil); err == nil || !strings.Contains(err.Error(), "use the node's socket") {
			t.Errorf("%s: error %v", name, err)
		}
	}
}
