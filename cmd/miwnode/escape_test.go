package main

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestUserTextIsEscaped(t *testing.T) {
	t.Parallel()
	const bidi, escaped = "a\u202eb", `a\u202eb` // accepted in keys and names, unlike control characters
	n := newCLI(t).startNode("n1", "--bind=127.0.0.1:0", "--label", "l=x\u202e", "--workers=false")
	post := func(path string, body, out any) {
		t.Helper()
		if _, err := n.client().Do(t.Context(), admin.Request{Method: "POST", Path: path, Body: body}, out); err != nil {
			t.Fatal(err)
		}
	}
	var session wire.Session
	post("/v1/jobs/record", wire.RecordJobRequest{Key: bidi, Detail: "first\nsecond\tline"}, nil)
	post("/v1/sessions", map[string]string{"ttl": "60s", "name": bidi}, &session)
	post("/v1/leases/acquire", wire.AcquireRequest{Key: bidi, SessionID: session.SessionID}, nil)
	post("/v1/workers", map[string]any{
		"name": bidi, "runtime": "func", "source": "f", "args": []string{"1\n2", "\t"}, "env": map[string]string{"E": "3\n4"},
	}, nil)

	for _, c := range []struct {
		args []string
		code int
		want []string
	}{
		{[]string{"jobs", bidi}, 0, []string{escaped + ": 1 execution", `first\nsecond\tline` + "\n"}},
		{[]string{"worker", "show", bidi}, 0, []string{escaped + "\n", `1\n2 \t`, `E=3\n4`}},
		{[]string{"leases"}, 0, []string{escaped}},
		{[]string{"members"}, 0, []string{`l=x\u202e`}},
		{[]string{"events", "--since=0", "--type=lease.*", "--key", bidi, "--count=1"}, 0, []string{`key="` + escaped + `"`}},
		{[]string{"exec", "--wait=0s", "--key", bidi, "true"}, 124, []string{escaped + " holds it"}},
		{[]string{"status", "--addr", "\x1b[2J\xff"}, 69, []string{`\x1b[2J\xff`}},
	} {
		r := n.commandLine.run(c.args...).ends(c.code)
		if r.out += r.errOut; strings.ContainsAny(r.shows(c.want...).out, "\u202e\x1b\r\t") {
			t.Errorf("%q prints a control character: %q", c.args, r.out)
		}
	}
	n.commandLine.run("jobs", bidi, "-o", "json").ends(0).shows(`"key":"`+bidi+`"`, `"detail":"first\nsecond\tline"`)
}
