package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestRolloutScript runs rollout.sh with the tools and the URLs that make kubernetes lacks.
func TestRolloutScript(t *testing.T) {
	for name, env := range map[string][]string{
		"no path":               {"SERVER=https://api.test:6443", "RAW_PREFIX="},
		"in a pod":              {"SERVER=", "RAW_PREFIX="},
		"path":                  {"SERVER=https://api.test/k8s/clusters/a", "RAW_PREFIX=/k8s/clusters/a"},
		"path with a slash":     {"SERVER=https://api.test/a/", "RAW_PREFIX=/a"},
		"kubectl adds the path": {"SERVER=https://api.test/k8s/clusters/a", "RAW_PREFIX="},
		"BusyBox":               {"SERVER=https://api.test/a", "RAW_PREFIX=/a"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			run(t, nil, "install", "testdata/kubectl.sh", filepath.Join(dir, "kubectl"))
			run(t, nil, "chmod", "+x", write(t, filepath.Join(dir, "sleep"), "#!/bin/sh\n"))
			if name == "BusyBox" {
				busybox, err := exec.LookPath("busybox")
				if err != nil {
					t.Skip(err)
				}
				for _, tool := range []string{"sed", "sort", "wc"} {
					run(t, nil, "ln", "-s", busybox, filepath.Join(dir, tool))
				}
			}
			pods := write(t, filepath.Join(dir, "pods"), "True,app-7-0,a-4\nFalse,app-7-1,a-3\nTrue,app-7-10,a-1\nTrue,app-7-9,a-2\n")
			out := run(t, append(env, "WAIT=30", "OUTDATED="+pods, "PATH="+dir+":"+os.Getenv("PATH")), "kubernetes/rollout.sh", "statefulset/app-7")
			if got, want := strings.Join(values(out, "replacing"), " "), "app-7-1 app-7-10 app-7-9 app-7-0"; got != want {
				t.Errorf("replaced %s, want %s", got, want)
			}
		})
	}
}

// TestRolloutScript_RollingUpdate checks that WAIT limits each pod, and not the whole rollout.
func TestRolloutScript_RollingUpdate(t *testing.T) {
	t.Parallel()
	rollOut := func(pods string) (string, error) {
		dir := t.TempDir()
		run(t, nil, "install", "testdata/kubectl.sh", filepath.Join(dir, "kubectl"))
		env := []string{"WAIT=2", "ROLLING=RollingUpdate", "RAW_PREFIX=", "OUTDATED=" + write(t, filepath.Join(dir, "pods"), pods), "PATH=" + dir + ":" + os.Getenv("PATH")}
		return try(env, "timeout", "60", "kubernetes/rollout.sh", "statefulset/app")
	}
	if out, err := rollOut(strings.Repeat("True,app,a\n", 4)); err != nil || !strings.HasSuffix(out, "complete") {
		t.Errorf("a rollout that makes progress: %q, %v", out, err)
	}
	if out, err := rollOut("True,app-1,a\nFalse,app-0,b\n"); err == nil || !strings.Contains(err.Error(), "no progress in 2 s") {
		t.Errorf("a rollout that is stuck: %q, %v", out, err)
	}
}
