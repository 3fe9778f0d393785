package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// Each kind of damage causes the matching error, which names the directory.
func TestOpenIdentity_Errors(t *testing.T) {
	write := func(name, content string) func(t *testing.T, dir string) {
		return func(t *testing.T, dir string) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	const valid = `{"format":1,"node_id":"n1","boot":3,"cluster_id":"X"}`
	for _, c := range []struct {
		name  string
		setup func(t *testing.T, dir string)
		id    string
		want  error
		text  string
	}{
		{"valid", write(IdentityFile, valid), "", nil, ""},
		{"another ID", write(IdentityFile, valid), "n2", ErrOtherID, "belongs to node n1, not to n2"},
		{"truncated", write(IdentityFile, valid[:20]), "", ErrDamaged, "damaged or truncated"},
		{"empty", write(IdentityFile, ""), "", ErrDamaged, "damaged or truncated"},
		{"newer", write(IdentityFile, `{"format":2,"node":"?"}`), "", ErrNewer, "run the newer version"},
		{"no node ID", write(IdentityFile, `{"format":1}`), "", ErrDamaged, "has no node ID"},
		{"unreadable", func(t *testing.T, dir string) { _ = os.Mkdir(filepath.Join(dir, IdentityFile), 0o700) }, "", ErrDamaged, "cannot read"},
		{"log without identity", write(RaftFile, "x"), "", ErrDamaged, "node.json is missing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			c.setup(t, dir)
			f, err := Open(dir)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Release()
			before, _ := os.ReadFile(filepath.Join(dir, IdentityFile))
			_, err = OpenIdentity(f, c.id, "k", false)
			if !errors.Is(err, c.want) {
				t.Fatalf("error %v, want %v", err, c.want)
			}
			if err == nil {
				return
			}
			if !strings.Contains(err.Error(), c.text) || !strings.Contains(err.Error(), dir) {
				t.Errorf("error %q does not contain %q and the directory", err, c.text)
			}
			if after, _ := os.ReadFile(filepath.Join(dir, IdentityFile)); string(after) != string(before) {
				t.Errorf("the refused start changed %s to %q", IdentityFile, after)
			}
		})
	}
}

func TestOpen_LockIsExclusive(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	f, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	if st, err := os.Stat(dir); err != nil || st.Mode().Perm() != 0o700 && runtime.GOOS != "windows" {
		t.Errorf("the directory has mode %v", st.Mode())
	}
	_, err = Open(dir)
	if !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), "in use by process") {
		t.Errorf("second lock: %v", err)
	}
	f.Release()
	f.Release()
	again, err := Open(dir)
	if err != nil {
		t.Fatalf("after the release: %v", err)
	}
	again.Release()
}

// The boot number grows with every start, and SameHost requires the same kernel boot.
func TestIdentity_AcrossRestarts(t *testing.T) {
	dir := t.TempDir()
	start := func(dir, kernel string) *Identity {
		t.Helper()
		f, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Release()
		id, err := OpenIdentity(f, "", kernel, false)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	first := start(dir, "k1")
	if first.Boot() != 1 || !first.Fresh {
		t.Errorf("first start: boot %d, fresh %t", first.Boot(), first.Fresh)
	}
	if ok, why := first.SameHost(); ok {
		t.Errorf("SameHost is true at the first start: %s", why)
	}
	second := start(dir, "k1")
	if second.Boot() != 2 || second.ID != first.ID || second.Nonce == first.Nonce || second.InstanceID == first.InstanceID {
		t.Errorf("second start: boot %d, ID %s then %s", second.Boot(), first.ID, second.ID)
	}
	if ok, why := second.SameHost(); !ok {
		t.Errorf("SameHost is false after a restart: %s", why)
	}
	if ok, why := start(dir, "k2").SameHost(); ok || why != "the machine was rebooted" {
		t.Errorf("after a reboot: %t %s", ok, why)
	}
}

func TestIdentity_AdoptsOneCluster(t *testing.T) {
	f, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Release()
	id, err := OpenIdentity(f, "", "k", false)
	if err != nil {
		t.Fatal(err)
	}
	if err := id.Adopt("X"); err != nil {
		t.Fatal(err)
	}
	if err := id.Adopt("X"); err != nil {
		t.Errorf("the same cluster again: %v", err)
	}
	if err := id.Adopt("Y"); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("another cluster: %v", err)
	}
}
