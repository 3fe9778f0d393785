// Package release reports the version of a program, and of the miwnode that it was built with.
package release

import (
	"cmp"
	"runtime/debug"
	"strings"
	"sync"
)

const module = "github.com/miwnode/miwnode"

// Override replaces the version in the build information. Set it only during initialization.
var Override string

var built = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	return moduleVersion(info)
})

// Version returns the version of the miwnode module, or "(devel)" if the build has none.
func Version() string { return cmp.Or(Override, built(), "(devel)") }

// moduleVersion returns the version of miwnode, which is the main module or a dependency.
func moduleVersion(info *debug.BuildInfo) string {
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		if m.Path == module {
			return cmp.Or(m.Replace, m).Version
		}
	}
	return ""
}

// Application returns the version of the program that embeds miwnode, or "" if its build has
// none. It is also "" in the miwnode command, whose version says nothing about the commands that
// it runs.
func Application() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	return applicationVersion(info)
}

// applicationVersion returns the main module's tag, or else its abbreviated commit.
func applicationVersion(info *debug.BuildInfo) string {
	if info.Path == module+"/cmd/miwnode" {
		return ""
	}
	var commit, dirty string
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			commit = s.Value[:min(len(s.Value), 12)] // as in a pseudo-version
		case s.Key == "vcs.modified" && s.Value == "true":
			dirty = "+dirty"
		}
	}
	version := strings.TrimPrefix(info.Main.Version, "(devel)")
	if commit != "" && (version == "" || strings.Contains(version, "-"+commit)) {
		return commit + dirty
	}
	return version
}
