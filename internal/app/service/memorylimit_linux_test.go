package service

import (
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

func TestSoftLimit(t *testing.T) {
	for _, c := range []struct {
		file, text string
		data       uint64
		want       int64
	}{
		{"other", "", math.MaxUint64, math.MaxInt64},
		{"memory.max", "max\n", math.MaxUint64, math.MaxInt64},
		{"memory.max", "1000\n", math.MaxUint64, 900},
		{"memory.max", "1000\n", 1000, 600},
		{"memory/memory.limit_in_bytes", "9223372036854771712\n", math.MaxUint64, math.MaxInt64},
		{"memory/memory.limit_in_bytes", "1000\n", 2000, 900},
	} {
		if got := softLimit(c.data, containerLimit(fstest.MapFS{c.file: {Data: []byte(c.text)}}, math.MaxUint64)); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestSoftLimit_FollowsResize(t *testing.T) {
	var data syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_DATA, &data); err != nil || data.Cur != math.MaxUint64 {
		t.Skip("needs an unlimited ulimit -d")
	}
	t.Setenv("GOMEMLIMIT", "")
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	synctest.Test(t, func(t *testing.T) {
		cgroup := t.TempDir()
		file := filepath.Join(cgroup, "memory.max")
		go followMemoryLimits(os.DirFS(cgroup), t.Context().Done())
		for _, step := range []struct {
			text string // "" makes the file unreadable
			want int64
		}{{"2000000000\n", 1.8e9}, {"4000000000\n", 3.6e9}, {"", 3.6e9}, {"1000000000\n", 0.9e9}, {"max\n", math.MaxInt64}} {
			synctest.Wait()
			err := os.WriteFile(file, []byte(step.text), 0o600)
			if step.text == "" {
				err = os.Remove(file)
			}
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			synctest.Wait()
			if got := debug.SetMemoryLimit(-1); got != step.want {
				t.Errorf("after %q: the soft limit is %d, want %d", step.text, got, step.want)
			}
		}
	})
}
