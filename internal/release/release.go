// Package release reports which version of miwnode a program was built with.
package release

import (
	"cmp"
	"runtime/debug"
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
