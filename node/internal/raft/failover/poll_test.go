package failover

import (
	"testing"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

func TestCandidate(t *testing.T) {
	type responses = map[string]*nodepb.LeaderExitedReply
	exited := func(lastTerm, lastIndex uint64) *nodepb.LeaderExitedReply {
		return &nodepb.LeaderExitedReply{Term: 5, Exited: true, LastTerm: lastTerm, LastIndex: lastIndex}
	}
	for _, tt := range []struct {
		name      string
		voters    int
		responses responses
		want      string
	}{
		{"alone", 3, responses{"a": exited(5, 9)}, ""},
		{"one of two", 2, responses{"a": exited(5, 9)}, ""},
		{"half", 4, responses{"a": exited(5, 9), "b": exited(5, 9)}, ""},
		{"contradicted", 3, responses{"a": exited(5, 9), "b": {Term: 5}}, ""},
		{"equal logs", 3, responses{"b": exited(5, 9), "a": exited(5, 9)}, "a"},
		{"longer log", 3, responses{"a": exited(5, 9), "b": exited(5, 10)}, "b"},
		{"newer log", 3, responses{"a": exited(4, 20), "b": exited(5, 10)}, "b"},
		{"majority of five", 5, responses{"a": {Term: 5}, "b": exited(5, 9), "c": exited(5, 9), "d": exited(5, 8)}, "b"},
		{"election has begun", 5, responses{"a": {Term: 6}, "b": exited(5, 9), "c": exited(5, 9), "d": exited(5, 9)}, ""},
		{"earlier term", 3, responses{"a": exited(5, 9), "b": {Term: 4, Exited: true}}, ""},
	} {
		if got := (poll{term: 5, voters: tt.voters, responses: tt.responses}).candidate(); got != tt.want {
			t.Errorf("%s: candidate %q, want %q", tt.name, got, tt.want)
		}
	}
}
