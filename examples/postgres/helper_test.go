//go:build unix

package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

const patience = time.Minute

// TestMain lets the test binary act as the program.
func TestMain(m *testing.M) {
	if os.Getenv("RUN_AS_WRITER") != "" {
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

func together(t *testing.T, cases map[string]func(*testing.T)) {
	var wg sync.WaitGroup
	for name, run := range cases {
		wg.Go(func() { t.Run(name, run) })
	}
	wg.Wait()
}

func eventually(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for range time.Tick(50 * time.Millisecond) {
		if err := try(); err == nil {
			return
		} else if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// start starts cmd, and ends it with stop after the test.
func start(t *testing.T, cmd *exec.Cmd, stop syscall.Signal) {
	t.Helper()
	check(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(stop) // it may have exited
		_ = cmd.Wait()
	})
}

// tempDir returns a directory that other users can reach, with a path short enough for a socket.
func tempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/tmp", "fence-")
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func buildMiwnode(t *testing.T) string {
	binary := filepath.Join(t.TempDir(), "miwnode")
	if out, err := exec.Command("go", "build", "-C", "../..", "-o", binary, "./cmd/miwnode").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return binary
}

// startNode starts a cluster of one node, and returns its socket.
func startNode(t *testing.T, binary string) string {
	dir := tempDir(t)
	cmd := exec.Command(binary, "start", "--data-dir", dir, "--bind", "127.0.0.1:0", "--api", "off", "--workers=false")
	cmd.Stderr = t.Output()
	start(t, cmd, syscall.SIGTERM)
	return filepath.Join(dir, "miw.sock")
}

// server is a private PostgreSQL server. It listens only on a socket in dir.
type server struct{ dir string }

func startPostgres(t *testing.T) server {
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
	start(t, command("postgres", "-h", "", "-k", dir, "-F"), syscall.SIGINT)
	s := server{dir}
	eventually(t, func() error {
		conn, err := s.connect(t.Context(), "postgres")
		if err != nil {
			return err
		}
		return conn.Close(t.Context())
	})
	return s
}

func (s server) connect(ctx context.Context, name string) (*pgx.Conn, error) {
	return pgx.Connect(ctx, fmt.Sprintf("host=%s user=postgres dbname=%s", s.dir, name))
}

// database is the database of one test case.
type database struct {
	t      *testing.T
	server server
	name   string
	conn   *pgx.Conn
}

func (s server) create(t *testing.T) *database {
	db := &database{t: t, server: s, name: "postgres"}
	name := "case_" + strings.ToLower(rand.Text())
	_, err := db.connect().Exec(t.Context(), "CREATE DATABASE "+name)
	check(t, err)
	db.name = name
	db.conn = db.connect()
	return db
}

func (db *database) connect() *pgx.Conn {
	conn, err := db.server.connect(db.t.Context(), db.name)
	check(db.t, err)
	db.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// awaitBlocked waits until a statement waits for a lock.
func (db *database) awaitBlocked() {
	db.t.Helper()
	eventually(db.t, func() error {
		const query = `SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'`
		if err := db.conn.QueryRow(db.t.Context(), query).Scan(); err != nil {
			return fmt.Errorf("no statement waits for a lock: %w", err)
		}
		return nil
	})
}

func (db *database) expectJournal(want string) {
	db.t.Helper()
	const query = `SELECT string_agg(number || ' ' || line, ', ' ORDER BY number, line) FROM journal`
	var got string
	check(db.t, db.conn.QueryRow(db.t.Context(), query).Scan(&got))
	if got != want {
		db.t.Errorf("the journal has %q, want %q", got, want)
	}
}

// writer is a process of the example.
type writer struct {
	t      *testing.T
	cmd    *exec.Cmd
	input  io.Writer
	output *os.File
	lines  *bufio.Reader
}

func startWriter(t *testing.T, db *database, addr string, args ...string) *writer {
	self, err := os.Executable()
	check(t, err)
	cmd := exec.Command(self, args...)
	cmd.Env = append(os.Environ(), "RUN_AS_WRITER=1", "MIW_ADDR="+addr, "PGHOST="+db.server.dir, "PGUSER=postgres", "PGDATABASE="+db.name)
	input, err := cmd.StdinPipe()
	check(t, err)
	r, w, err := os.Pipe()
	check(t, err)
	defer w.Close()
	t.Cleanup(func() { r.Close() })
	cmd.Stdout, cmd.Stderr = w, w
	start(t, cmd, syscall.SIGKILL)
	p := &writer{t: t, cmd: cmd, input: input, output: r, lines: bufio.NewReader(r)}
	p.expect("waiting for the lease")
	return p
}

// signal sends sig. For SIGSTOP, it returns once every thread of the process has stopped.
func (w *writer) signal(sig syscall.Signal) {
	w.t.Helper()
	check(w.t, w.cmd.Process.Signal(sig))
	if sig == syscall.SIGSTOP {
		_, err := syscall.Wait4(w.cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
		check(w.t, err)
	}
}

func (w *writer) send(line string) {
	w.t.Helper()
	_, err := fmt.Fprintln(w.input, line)
	check(w.t, err)
}

// expect checks that the next line of output contains text.
func (w *writer) expect(text string) {
	w.t.Helper()
	check(w.t, w.output.SetReadDeadline(time.Now().Add(patience)))
	if line, err := w.lines.ReadString('\n'); !strings.Contains(line, text) {
		w.t.Fatalf("the writer printed %q (error: %v), want %q", line, err, text)
	}
}
