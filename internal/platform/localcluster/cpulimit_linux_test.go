package localcluster

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func TestFindCgroup(t *testing.T) {
	const (
		cpuset  = "1 0 0:1 / /cg/cpuset rw - cgroup cgroup rw,cpuset\n"
		cpu     = "2 0 0:2 / /cg/cpu rw shared:1 - cgroup cgroup rw,cpu,cpuacct\n"
		subtree = "3 0 0:2 /docker/a /cg/cpu rw - cgroup cgroup rw,cpu\n"
		unified = "4 0 0:3 / /cg2 rw - cgroup2 cgroup2 rw\n"
	)
	for _, c := range []struct{ name, membership, mounts, want string }{
		{"hybrid", "2:cpuset:/x\n1:cpu,cpuacct:/a\n0::/b\n", unified + cpuset + cpu, "/cg/cpu/a"},
		{"v1 container", "1:cpu:/docker/a\n", subtree, "/cg/cpu"},
		{"v2", "0::/user.slice/a:b\n", unified, "/cg2/user.slice/a:b"},
		{"v2 container", "0::/\n", unified, "/cg2"},
		{"another group is mounted", "1:cpu:/docker/ab\n", subtree + unified, ""},
		{"outside of the namespace", "0::/../a\n", unified, ""},
		{"unknown membership", "", unified, ""},
	} {
		dir, v1, err := findCgroup(c.membership, c.mounts)
		if dir != c.want || (err != nil) != (c.want == "") || v1 != strings.HasPrefix(c.want, "/cg/") {
			t.Errorf("%s: got %q, v1 %v, %v; want %q", c.name, dir, v1, err, c.want)
		}
	}
}

func TestProcess_CPULimits(t *testing.T) {
	if testing.Short() {
		t.Skip("creates cgroups")
	}
	l, err := NewCPULimits(fmt.Sprint("miwtest-", os.Getpid()))
	if err != nil {
		t.Skip(err)
	}
	l.Priority = true
	t.Cleanup(func() { _ = l.RemoveAll() })
	p := startShell(t, "(echo; while kill -0 $$; do :; done) & wait")
	child := Children(p.PID())
	if err := errors.Join(l.Set("a", p.PID(), 0.1), l.Set("a", p.PID(), 0.02)); err != nil {
		t.Fatal(err)
	}
	// A slow machine only lowers the share.
	if shares, err := CPUShares(t.Context(), time.Second, child); err != nil || shares[0] > 0.2 {
		t.Errorf("the child's child used %v of a core (%v), want about 0.02", shares, err)
	}
	if err := l.RemoveAll(); err != nil {
		t.Fatal(err)
	}
	got, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", child[0]))
	want, _ := os.ReadFile("/proc/self/cgroup")
	if _, err := os.Stat(l.dir("a")); !errors.Is(err, os.ErrNotExist) || string(got) != string(want) {
		t.Errorf("after the removal, stat returns %v and the process is in\n%swant\n%s", err, got, want)
	}
}
