package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// TestMain runs the program instead of the tests if ROOMS_MAIN is set.
func TestMain(m *testing.M) {
	if os.Getenv("ROOMS_MAIN") != "" {
		main()
		return
	}
	m.Run()
}

// host returns a loopback address for replica i that no other test process uses.
func host(i int) string {
	return fmt.Sprintf("127.%d.%d.%d", 200+i, os.Getpid()>>8&255, os.Getpid()&255)
}

func startReplica(t *testing.T, dir string, i int) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-shutdown-delay=1s")
	cmd.Stderr, cmd.WaitDelay = t.Output(), 3*time.Second
	cmd.Env = []string{
		"ROOMS_MAIN=1", "ADDR=" + host(i) + ":18080", "MIW_BIND=" + host(i) + ":17400", fmt.Sprintf("MIW_DATA_DIR=%s/%d", dir, i),
		fmt.Sprintf("MIW_JOIN=%s:17400,%s:17400,%s:17400", host(0), host(1), host(2)), "MIW_BOOTSTRAP_EXPECT=3", "MIW_SESSION_TTL=5s", "MIW_LOG_LEVEL=warn",
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd
}

// send makes one attempt. A new connection keeps net/http from retrying.
func send(i int, method, path string) (string, error) {
	req, err := http.NewRequest(method, "http://"+host(i)+":18080"+path, nil)
	if err != nil {
		return "", err
	}
	resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}).Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("replica %d: %s: %s", i, resp.Status, body)
	}
	return string(body), err
}

func serving(i int) bool {
	_, err := send(i, "GET", "/servingz")
	return err == nil
}

// load sends constant requests, each to the next of the first n replicas that passes its health
// check. Any failure fails the test.
func load(t *testing.T, n int, requests ...string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var users sync.WaitGroup
	var guests sync.Map
	var served atomic.Int64
	for _, request := range requests {
		users.Go(func() {
			for turn, skipped := 0, 0; turn < n || ctx.Err() == nil; turn++ {
				<-time.After(5 * time.Millisecond)
				if !serving(turn % n) {
					if skipped++; skipped == n {
						t.Errorf("%s: no replica is serving", request)
					}
					continue
				}
				skipped = 0
				method, path, _ := strings.Cut(strings.ReplaceAll(request, "{id}", fmt.Sprint(turn)), " ")
				body, err := send(turn%n, method, path)
				if _, seen := guests.LoadOrStore(body, true); err != nil || seen && path == "/guests" {
					t.Errorf("%s: got %q (before: %v), error %v", request, body, seen, err)
					return
				}
				served.Add(1)
			}
		})
	}
	stop = sync.OnceFunc(func() {
		cancel()
		users.Wait()
		t.Logf("%d requests served", served.Load())
	})
	t.Cleanup(stop)
	return stop
}

func TestProcess_ServesThroughADeployAndALostQuorum(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three processes")
	}
	dir := t.TempDir()
	var replicas [3]*exec.Cmd
	start := func(indexes ...int) {
		for _, i := range indexes {
			replicas[i] = startReplica(t, dir, i)
		}
		deadline := time.Now().Add(time.Minute)
		for _, i := range indexes {
			for ; !serving(i); <-time.After(20 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatalf("replica %d does not serve", i)
				}
			}
		}
	}
	all := []string{"GET /", "POST /guests", "POST /guests", "POST /guests", "POST /room/{id}", "POST /room/go"}
	start(0, 1, 2)

	stop := load(t, 3, all...)
	for i := range replicas {
		_ = replicas[i].Process.Signal(syscall.SIGTERM)
		if err := replicas[i].Wait(); err != nil {
			t.Errorf("replica %d: %v", i, err)
		}
		start(i)
	}
	stop()

	stop = load(t, 1, "GET /", "GET /")
	for _, r := range replicas[1:] {
		_ = r.Process.Kill()
	}
	// This request waits for twice the TTL, so the replica loses its shards meanwhile.
	if _, err := send(0, "POST", "/guests"); err == nil || !strings.Contains(err.Error(), "503") {
		t.Errorf("a lock without a quorum: %v, want status 503", err)
	}
	start(1, 2)
	load(t, 3, all...)()
	stop()
}
