package release

import (
	"runtime/debug"
	"testing"
)

func TestModuleVersion(t *testing.T) {
	app := debug.Module{Path: "example.com/app", Version: "v9.0.0"}
	other := &debug.Module{Path: module + "/contrib/other", Version: "v8.0.0"}
	for name, tt := range map[string]struct {
		info debug.BuildInfo
		want string
	}{
		"main module": {debug.BuildInfo{Main: debug.Module{Path: module, Version: "v1.2.3"}}, "v1.2.3"},
		"dependency":  {debug.BuildInfo{Main: app, Deps: []*debug.Module{other, {Path: module, Version: "v1.2.3"}}}, "v1.2.3"},
		"replaced":    {debug.BuildInfo{Main: app, Deps: []*debug.Module{{Path: module, Version: "v1.2.3", Replace: &debug.Module{Path: "../fork", Version: "(devel)"}}}}, "(devel)"},
		"not listed":  {debug.BuildInfo{Main: app, Deps: []*debug.Module{other}}, ""},
	} {
		if got := moduleVersion(&tt.info); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
