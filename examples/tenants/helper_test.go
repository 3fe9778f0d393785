//go:build unix

package main

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// TestMain lets the test binary act as the program.
func TestMain(m *testing.M) {
	if os.Getenv("RUN_AS_REPLICA") != "" {
		main()
		return
	}
	// These would select the user's own database or cluster.
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "PG") || strings.HasPrefix(name, "MIW_") {
			os.Unsetenv(name)
		}
	}
	m.Run()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for range time.Tick(50 * time.Millisecond) {
		if err := try(); err == nil {
			return
		} else if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// tempDir returns a directory that other users can reach, with a path short enough for a socket.
func tempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/tmp", "tenants-")
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// startPostgres starts a private server, and points the PG* variables at its socket.
func startPostgres(t *testing.T) *pgxpool.Pool {
	initdb, err := exec.LookPath("initdb")
	if err != nil {
		debian, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // the pattern is valid
		if len(debian) == 0 {
			t.Fatal("PostgreSQL's initdb is not in PATH: install the package postgresql")
		}
		initdb = debian[len(debian)-1]
	}
	dir, attr := tempDir(t), new(syscall.SysProcAttr)
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		nobody, err := user.Lookup("nobody")
		check(t, err)
		uid, errUID := strconv.Atoi(nobody.Uid)
		gid, errGID := strconv.Atoi(nobody.Gid)
		check(t, cmp.Or(errUID, errGID))
		check(t, os.Chown(dir, uid, gid))
		attr.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	}
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(filepath.Dir(initdb), name), append(args, "-D", filepath.Join(dir, "data"))...)
		cmd.Dir, cmd.SysProcAttr, cmd.Stderr = dir, attr, t.Output()
		return cmd
	}
	check(t, command("initdb", "--auth=trust", "--username=postgres", "--no-locale", "--no-sync").Run())
	server := command("postgres", "-h", "", "-k", dir, "-F")
	check(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Signal(syscall.SIGINT) // it may have exited
		_ = server.Wait()
	})
	t.Setenv("PGHOST", dir)
	t.Setenv("PGUSER", "postgres")
	db, err := pgxpool.New(t.Context(), "")
	check(t, err)
	t.Cleanup(db.Close)
	eventually(t, func() error { return db.Ping(t.Context()) })
	return db
}

// replica is the program with one data directory.
type replica struct {
	t         *testing.T
	id        string
	dir       string
	addr      string // of its HTTP server
	bind      string
	cmd       *exec.Cmd
	log       bytes.Buffer // these are complete once it has stopped
	spans     bytes.Buffer
	clusterAt []string
}

func freeAddrs(t *testing.T, n int) (addrs []string) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(t, err)
		defer l.Close()
		addrs = append(addrs, l.Addr().String())
	}
	return addrs
}

func startReplicas(t *testing.T) (replicas []*replica) {
	addrs := freeAddrs(t, 6)
	for i := range 3 {
		r := &replica{t: t, id: fmt.Sprint("n", i), dir: tempDir(t), addr: addrs[3+i], bind: addrs[i], clusterAt: addrs[:3]}
		r.start()
		t.Cleanup(func() {
			_ = r.cmd.Process.Kill() // it may have exited
			if _ = r.cmd.Wait(); t.Failed() {
				t.Logf("the log of %s:\n%s", r.id, &r.log)
			}
		})
		replicas = append(replicas, r)
	}
	for _, r := range replicas {
		r.awaitReady()
	}
	return replicas
}

func (r *replica) start() {
	self, err := os.Executable()
	check(r.t, err)
	r.cmd = exec.Command(self)
	r.cmd.Env = append(os.Environ(), "RUN_AS_REPLICA=1", "OTEL_TRACES_EXPORTER=console", "ADDR="+r.addr, "MIW_ID="+r.id, "MIW_DATA_DIR="+r.dir,
		"MIW_BIND="+r.bind, "MIW_JOIN="+strings.Join(r.clusterAt, ","), "MIW_BOOTSTRAP_EXPECT=3")
	r.cmd.Stdout, r.cmd.Stderr = &r.spans, &r.log
	check(r.t, r.cmd.Start())
}

func (r *replica) stop() {
	check(r.t, r.cmd.Process.Signal(syscall.SIGTERM))
	check(r.t, r.cmd.Wait())
}

func (r *replica) awaitReady() {
	eventually(r.t, func() error {
		resp, err := http.Get("http://" + r.addr + "/probes/readyz")
		if err != nil {
			return err
		}
		if resp.Body.Close(); resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s is not ready: %s", r.id, resp.Status)
		}
		return nil
	})
}
