// Package testenv prepares a test binary whose tests start other programs.
package testenv

import (
	"flag"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
)

// Setup is called by TestMain before it runs the tests.
//
// With -short, it skips the tests named TestProcess*, which take long and may mount file systems.
// If PATH has no shell, it appends the standard directories, because tests use sh and utilities
// such as sleep as the user's commands. The tests start single nodes, also if they run in a Kubernetes pod.
func Setup() {
	os.Unsetenv("KUBERNETES_SERVICE_HOST")
	flag.Parse()
	if testing.Short() {
		skip := flag.Lookup("test.skip").Value
		_ = skip.Set(strings.TrimSuffix("^TestProcess|"+skip.String(), "|"))
	}
	if _, err := exec.LookPath("sh"); err != nil && runtime.GOOS != "windows" {
		os.Setenv("PATH", os.Getenv("PATH")+":/usr/bin:/bin")
	}
}
