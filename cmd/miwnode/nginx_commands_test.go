package main

import (
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/nginxtest"
)

// faulty returns addresses of the nodes at which change sees each response. If it returns an
// error, the connection is closed instead.
func (p nodePool) faulty(t *testing.T, change func(*http.Response) error) (addrs []string) {
	for _, addr := range p.addrs {
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
		proxy.ModifyResponse, proxy.ErrorLog = change, log.New(io.Discard, "", 0)
		proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
		s := httptest.NewServer(proxy)
		t.Cleanup(s.Close)
		addrs = append(addrs, s.Listener.Addr().String())
	}
	return addrs
}

// Commands through nginx do what they report, or fail.
func TestProcess_NginxCommands(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	schedules := []string{"b", "a/b", "a//b", "/b", "b/", "a/../b", "-", "a%2Fb", "b?c#d"}
	var crontab string
	for _, name := range schedules {
		crontab += "# name: " + name + "\n0 0 29 2 * true\n"
	}
	p := startPool(t, c, "--crontab", c.write("crontab", crontab))
	defaults := nginxtest.Config{Defaults: true}

	t.Run("group names", func(t *testing.T) {
		u := p.behind(t, "kept", defaults)
		for _, name := range []string{"x/../kept", "/kept", "./kept"} {
			u.commandLine.run("groups", "delete", name).ends(2).complains("slash")
		}
		for _, name := range []string{".", "..", "-", "%", "%6Bept", "kept?x", "kept#x", "kept;x", `a b+é\`} {
			u.putGroup(name)
			u.commandLine.run("pause", "--", name+"/a").ends(0)
			u.commandLine.run("groups", name, "--consistency", "linearizable").ends(0).shows("paused")
			u.commandLine.run("groups", "delete", name).ends(0)
		}
		u.commandLine.run("groups", "kept", "--consistency", "linearizable").ends(0)
	})
	t.Run("schedule names", func(t *testing.T) {
		u := p.behind(t, "g", defaults)
		events := u.commandLine.start("events", "--since", "0", "--type", "job.recorded")
		for _, name := range schedules {
			eventually(t, name+" is defined", func() bool {
				return strings.Contains(p.nodes[0].commandLine.in(t).run("jobs", "-o", "json").out, `"schedules/`+name+`"`)
			})
			u.commandLine.run("trigger", name).ends(0)
			events.says("key=schedules/" + name + " ")
		}
	})
	t.Run("compression and a cache", func(t *testing.T) {
		u := p.behind(t, "g", nginxtest.Config{Defaults: true, Directives: `gzip_types *; charset utf-8; charset_types *;
			proxy_cache_path cache keys_zone=all:1m; proxy_cache all; proxy_cache_valid any 1h;`})
		u.commandLine.run("worker", "create", "w", "--source", c.write("w.sh", "#!/bin/sh\nexec sleep 600\n"), "--start", "--wait").ends(0).shows("running")
		u.commandLine.run("worker", "tag", "w", "a=1").ends(0)
		u.commandLine.run("worker", "tag", "w", "b=2").ends(0).shows("a=1", "b=2")
		u.commandLine.run("drain", "n2", "--wait").ends(0).shows("moved")
		u.commandLine.run("undrain", "n2").ends(0).shows("undrained")
		u.commandLine.run("worker", "stop", "w", "--wait").ends(0).shows("stopped")
		u.commandLine.run("worker", "delete", "w").ends(0)
		u.commandLine.run("backup", "whole").ends(0)
		u.commandLine.run("health", "--ready").ends(0)
		signIn(u.commandLine.start("ui")).must("GET /v1/status", nil, nil)
		metrics := func() string {
			raw, _ := u.admin.Do(t.Context(), admin.Request{Method: "GET", Path: "/metrics"}, nil)
			return string(raw)
		}
		if first := metrics(); first == metrics() {
			t.Errorf("two nodes have the same metrics: %.200s", first)
		}
	})
	t.Run("a large upload", func(t *testing.T) {
		create := []string{"worker", "create", "large", "--wait", "--source", c.write("large.sh", "#!/bin/sh\n"+strings.Repeat("#\n", 4<<20))}
		p.behind(t, "g", defaults).commandLine.run(create...).ends(1).complains("client_max_body_size")
		p.behind(t, "g", nginxtest.Config{}).commandLine.run(create...).ends(0)
	})
	t.Run("a backup that is cut off", func(t *testing.T) {
		for _, size := range []int64{0, 5, 1000} {
			u := p.behind(t, "g", nginxtest.Config{Defaults: true, Nodes: p.faulty(t, func(r *http.Response) error {
				if r.Request.URL.Path == "/v1/backup" {
					whole, _ := io.ReadAll(r.Body)
					r.Body = io.NopCloser(strings.NewReader(string(whole[:size])))
				}
				return nil
			})})
			if r := u.commandLine.run("backup", "part").complains("unexpected EOF"); r.code == 0 {
				t.Errorf("after %d bytes: the backup succeeded", size)
			}
			if err := u.admin.Backup(t.Context(), io.Discard); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("after %d bytes: error %v, want an unexpected EOF", size, err)
			}
		}
	})
	t.Run("a lost response", func(t *testing.T) {
		var lose atomic.Bool
		u := p.behind(t, "lost", nginxtest.Config{Nodes: p.faulty(t, func(r *http.Response) error {
			if r.Request.Method != "GET" && lose.Swap(false) {
				return io.EOF
			}
			return nil
		})})
		u.commandLine.run("worker", "create", "lost", "--source", c.write("lost.sh", "#!/bin/sh\n"), "--wait").ends(0)
		lose.Store(true)
		u.commandLine.run("pause", "lost/a").ends(69).says("502", "may have taken effect")
		for _, repeated := range []string{"groups delete lost", "worker tag lost a=1", "worker delete lost"} {
			lose.Store(true)
			u.commandLine.run(strings.Fields(repeated)...).ends(0)
		}
	})
	t.Run("a replica that is behind", func(t *testing.T) {
		before := p.nodes[0].commandLine.in(t).run("instances", "-o", "json").ends(0).out
		u := p.behind(t, "g", nginxtest.Config{Nodes: p.faulty(t, func(r *http.Response) error {
			if at := r.Request.URL; at.Path == "/v1/instances" && at.Query().Get("consistency") != "linearizable" {
				r.Body.Close()
				r.Header.Del("Content-Length")
				r.Body = io.NopCloser(strings.NewReader(before))
			}
			return nil
		})})
		u.commandLine.run("cordon", "n1").ends(0)
		u.commandLine.run("uncordon", "n1").ends(0).shows("uncordoned")
	})
	t.Run("commands for one node", func(t *testing.T) {
		u := p.behind(t, "g", defaults)
		u.commandLine.run("leave").ends(2).complains("several nodes")
		u.commandLine.run("rejoin").ends(2).complains("several nodes")
		// The pool changes its node between the status and the request.
		p.behind(t, "g", nginxtest.Config{Nodes: p.faulty(t, func(r *http.Response) error {
			raw, err := io.ReadAll(r.Body)
			r.Body = io.NopCloser(strings.NewReader(strings.ReplaceAll(string(raw), `"node_id":"n1"`, `"node_id":"n2"`)))
			return err
		})[:1]}).commandLine.run("leave").ends(1).complains("reached node n1")
		p.behind(t, "g", nginxtest.Config{Defaults: true, Nodes: p.addrs[2:]}).commandLine.run("leave").ends(0).shows("n3 has left")
		p.nodes[2].ends(0)
	})
}
