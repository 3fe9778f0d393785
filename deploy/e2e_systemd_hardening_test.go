//go:build e2e

package deploy

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// testHardening runs a node with a command and with workers under each set of options. The node
// must log a warning if it loses a feature, and no other.
func testHardening(t *testing.T, image string) {
	hosts := bootHosts(t, image, t.TempDir(), 1)
	h := hosts[0]
	h.configure(t, "work", mailerCommand, "Environment=MIW_BOOTSTRAP_EXPECT=1")
	h.sh(t, documented(t, "deploy.md", "systemd")[0])
	const noExec = "cannot run exec workers"
	for _, tt := range []struct{ name, options, warning string }{
		{name: "documented", options: codeBlock(t, "../docs/security.md", "ini")},
		{name: "fatal system call filter", options: "SystemCallFilter=@system-service\nSystemCallFilter=~@privileged @resources\nSystemCallErrorNumber="},
		{name: "no netlink", options: "RestrictAddressFamilies=AF_UNIX AF_INET"},
		{name: "no temporary directory", options: "PrivateTmp=no\nInaccessiblePaths=/tmp /var/tmp /dev/shm /sys"},
		{name: "PrivateUsers", options: "PrivateUsers=yes"},
		{name: "DynamicUser", options: "DynamicUser=yes\nUser=dynamic\nLoadCredential=secret:/etc/miwnode/secret\nEnvironment=MIW_SECRET_FILE=%d/secret"},
		{name: "ProcSubset", options: "ProcSubset=pid", warning: "boot ID"},
		{name: "MemoryDenyWriteExecute", options: "MemoryDenyWriteExecute=yes", warning: "WASI modules are interpreted"},
		{name: "NoExecPaths", options: "NoExecPaths=/ /var/lib/miwnode\nExecPaths=/usr", warning: noExec},
	} {
		t.Run(tt.name, func(t *testing.T) {
			defer hosts.logIfFailed(t)
			h.sh(t, "systemctl stop miwnode; rm -rf /var/lib/miwnode /var/lib/private/miwnode")
			h.configure(t, "hardening", tt.options)
			since := time.Now()
			h.sh(t, "systemctl start miwnode; systemctl restart miwnode")
			sources := []string{"ticker.wasm", "ticker.sh"}
			if tt.warning == noExec {
				sources = sources[:1]
			}
			for _, source := range sources {
				h.sh(t, "miwnode worker create "+source+" --source "+source+" --start --wait"+unitDataDir)
			}
			h.sh(t, "rm -f miw.backup; miwnode backup miw.backup"+unitDataDir)
			hosts.awaitWork(t)
			h.sh(t, "systemctl stop miwnode")
			h.awaitUnit(t, "Result=success", "NRestarts=0")

			warnings := hosts.history(t).warnings(since)
			expected := func(r record) bool { return tt.warning != "" && strings.Contains(r.Msg, tt.warning) }
			if tt.warning != "" && !slices.ContainsFunc(warnings, expected) {
				t.Errorf("no warning says %q", tt.warning)
			}
			for _, r := range slices.DeleteFunc(warnings, expected) {
				t.Error(r.line)
			}
		})
	}
}
