package node

import (
	"maps"
	"strconv"
	"testing"
)

func TestWithVersion(t *testing.T) {
	type labels = map[string]string
	full := labels{}
	for i := range 64 {
		full[strconv.Itoa(i)] = ""
	}
	for _, tt := range []struct {
		given labels
		built string
		want  labels
	}{
		{nil, "", nil},
		{nil, "v1", labels{"version": "v1"}},
		{labels{"tier": "web"}, "v1", labels{"tier": "web", "version": "v1"}},
		{labels{"version": "blue"}, "v1", labels{"version": "blue"}},
		{full, "v1", full},
	} {
		given := maps.Clone(tt.given)
		if got := withVersion(given, tt.built); !maps.Equal(got, tt.want) || !maps.Equal(given, tt.given) {
			t.Errorf("%+v: got %v, and the argument is now %v", tt, got, given)
		}
	}
}
