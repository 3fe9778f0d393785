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

func TestApplicationVersion(t *testing.T) {
	const commit = "0123456789abcdef0123"
	for _, tt := range []struct{ path, version, commit, modified, want string }{
		{"example.com/app", "v1.2.3", commit, "false", "v1.2.3"},
		{"example.com/app", "v1.2.3", "", "", "v1.2.3"},
		{"example.com/app", "v0.0.0-20260101000000-0123456789ab+dirty", commit, "true", "0123456789ab+dirty"},
		{"example.com/app", "(devel)", commit, "false", "0123456789ab"},
		{"example.com/app", "(devel)", "", "", ""},
		{module + "/cmd/miwnode", "v1.2.3", commit, "false", ""},
	} {
		settings := []debug.BuildSetting{{Key: "vcs.revision", Value: tt.commit}, {Key: "vcs.modified", Value: tt.modified}}
		if got := applicationVersion(&debug.BuildInfo{Path: tt.path, Main: debug.Module{Version: tt.version}, Settings: settings}); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}
