package api

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// emptyReplica is a node of which only the view is used.
type emptyReplica struct{ Node }

func (emptyReplica) View() *fsm.View { return fsm.NewState().View() }

func TestWriteJSON_SendsTheLengthUnlessEncoded(t *testing.T) {
	for encoding, want := range map[string]string{"": "3", "gzip": ""} {
		w := httptest.NewRecorder()
		w.Header().Set("Content-Encoding", encoding)
		(&handler{node: emptyReplica{}}).writeJSON(w, http.StatusOK, struct{}{})
		if got := w.Header().Get("Content-Length"); got != want {
			t.Errorf("encoding %q: Content-Length is %q, want %q", encoding, got, want)
		}
	}
}
