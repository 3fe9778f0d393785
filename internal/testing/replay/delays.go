package replay

import (
	"flag"
	"os"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/delay"
	"github.com/miwnode/miwnode/internal/testing/overlay"
)

var delaysFlag = flag.Bool("delays", false, "make goroutines late at random; needs -exact 100")

// Delays reports whether goroutines are made late, in which case only safety can be judged.
func Delays() bool { return *delaysFlag }

// delayedSources returns the files that -delays replaces, and the build tag that they need.
func delayedSources() (files overlay.Files, tag string, err error) {
	if !Delays() {
		return overlay.Files{}, "", nil
	}
	root, err := overlay.ModuleRoot()
	if err != nil {
		return nil, "", err
	}
	files, err = delay.Instrument(root)
	return files, delay.BuildTag, err
}

// injectDelays starts the delays of this process, and fails t if it ends without any.
func injectDelays(t *testing.T) {
	injector := delay.Start(*seedFlag, os.Stdout)
	t.Cleanup(func() {
		t.Logf("%d delays were injected", injector.Count())
		if injector.Count() == 0 {
			t.Error("want at least one delay: the simulation must run instrumented code in its first bubble")
		}
	})
}
