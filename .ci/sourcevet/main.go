// Sourcevet runs the analyzers of go vet on packages that it loads from source. Unlike go vet it
// compiles no dependencies, which takes minutes for a platform that is not in the build cache.
package main

import (
	"golang.org/x/tools/go/analysis/multichecker"
	"golang.org/x/tools/go/analysis/suite/vet"
)

func main() { multichecker.Main(vet.Suite...) }
