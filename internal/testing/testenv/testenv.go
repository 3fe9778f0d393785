// Package testenv prepares a test binary whose tests start other programs, and keeps slow tests out of
// the short ones.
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
// such as sleep as the user's commands. The tests start single nodes, also if they run in a Kubernetes pod,
// and give them crontabs without CRON_TZ, also if the host is not in UTC.
func Setup() {
	os.Unsetenv("KUBERNETES_SERVICE_HOST")
	os.Setenv("TZ", "UTC")
	flag.Parse()
	if testing.Short() {
		skip := flag.Lookup("test.skip").Value
		_ = skip.Set(strings.TrimSuffix("^TestProcess|"+skip.String(), "|"))
	}
	if _, err := exec.LookPath("sh"); err != nil && runtime.GOOS != "windows" {
		os.Setenv("PATH", os.Getenv("PATH")+":/usr/bin:/bin")
	}
}

// SkipSlow skips a slow test under -short, unless MIW_TEST_SCENARIOS is 1, as it is in CI. In that
// case, -short only reduces the test to a sample of its cases.
func SkipSlow(t testing.TB) {
	t.Helper()
	if testing.Short() && os.Getenv("MIW_TEST_SCENARIOS") != "1" {
		t.Skip("slow; runs without -short, or with MIW_TEST_SCENARIOS=1")
	}
}
