package main

import (
	"strings"
	"testing"
)

func TestWorkerCreate_Config(t *testing.T) {
	c := newCLI(t)
	for _, tc := range []struct{ flag, want, err string }{
		{flag: "\uFEFF[1]", want: "[1]"},
		{flag: "@" + c.write("mark.json", "\uFEFF[1]\r\n"), want: "[1]\n"},
		{flag: "@" + c.write("utf16.json", "\xff\xfe[\x001\x00]\x00"), want: "[1]"},
		{flag: "@~/utf16.json", want: "[1]"},
		{flag: "@" + c.write("latin1.json", "\"caf\xe9\""), err: "latin1.json is not valid UTF-8"},
		{flag: "@" + c.write("comma.json", "[\n1,\n]"), err: "comma.json is not valid JSON: line 3"},
		{flag: "{", err: "the value is not valid JSON"},
	} {
		k := &workerCreate{config: tc.flag, a: &app{process: process{lookupEnv: func(string) (string, bool) { return c.dir, true }}}}
		got, err := k.a.readConfig(k.config)
		if string(got) != tc.want || (err == nil) != (tc.err == "") || err != nil && !strings.Contains(err.Error(), tc.err) {
			t.Errorf("%q: got %q, %v; want %q, %s", tc.flag, got, err, tc.want, tc.err)
		}
	}
}
