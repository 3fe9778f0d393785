package settings

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/node"
)

func TestUnknownVariable_Suggestion(t *testing.T) {
	for want, names := range map[string]string{
		"MIW_JOIN": "MIW_JOINS MIW_JION MIW_JON miw_join MIW_Join MIW-JOIN MIWJOIN MIW__JOIN MIWNODE_JOIN MIW_NODE_JOIN MIWNODE_JOINS " +
			"MWI_JOIN MIW_JOIN_ADDRS MIW_CLUSTER_JOIN MIW_RETRY_JOIN MIW_PEERS",
		"MIW_BOOTSTRAP_EXPECT": "MIW_BOOTSTRAPEXPECT MIW_BOOTSTRAP-EXPECT MIW_BOOSTRAP_EXPECT MIW_BOOTSTRAP_EXPECTED MIW_BOOTSTRAP_EXCEPT MIW_BOOTSTRAP MIW_EXPECT",
		"MIW_CONFIG":           "MIW_CONFIG_FILE MIW_CONFG",
		"MIW_DATA_DIR":         "MIW_DATADIR MIW_DATA_DIRECTORY",
		"MIW_SECRET":           "MIW_SECRETS",
		"MIW_SECRET_FILE":      "MIW_SECRETFILE",
		"MIW_API":              "MIW_API_ADDR",
		"MIW_MIN_VOTERS":       "MIW_MIN_VOTER",
		"":                     "MIW_ MIW_JOBS MIW_JSON MIW_CONFIG_HASH MIW_PORT MIW_API_PORT MIW_NAME",
	} {
		for name := range strings.FieldsSeq(names) {
			if got, unknown := classifyVariable(name, "7400"); got != want || !unknown {
				t.Errorf("%s: got %q, %v, want %q", name, got, unknown, want)
			}
		}
	}
}

func TestUnknownVariable_NotAMistake(t *testing.T) {
	environ := strings.Fields(`MIW_CONFIG MIW_SECRET MIW_KEY MIW_TOKEN MIW_SLOT MIW_ADDR MIW_RUN MIW_DUE MIW_WORKER_ID MIW_GUARD_ROLE
		MIW_CRON_MISSED MIW_CRON_TIMEOUT MIW_CRON_JITTER MIW_CRON_RETRIES MIW_CRON_RETRY_DELAY MIW_CRON_RETRY_LOST MIW_TIMEOUT MIW_WATCH MIW_IMAGE
		MIW_SOAK MIW_SIM_LOG MIW_TEST_LOG MIW_TORTURE MIW_TORTURE_LIFE
		MIW_SERVICE_HOST MIW_SERVICE_PORT MIW_SERVICE_PORT_API MIW_JOIN_SERVICE_HOST MIW_PORT=tcp://192.0.2.1:7400
		MIW_API_PORT=tcp://192.0.2.1:7480 MIW_JOIN_PORT=udp://192.0.2.1:7400 MIW_PORT_7400_TCP MIW_PORT_7400_TCP_ADDR
		MIW_PEERS_PORT_7400_UDP_PROTO MIW_NAME=/app/miw MIW_1_ENV_MIW_JOIN
		MIWNODE_VERSION MIWNODE_SERVICE_HOST MIN_VOTERS JOIN PATH`)
	for _, s := range All {
		environ = append(environ, s.Env()+"=x")
	}
	if warnings, err := CheckVariables(environ, node.Config{DataDir: t.TempDir()}, "", nil); warnings != nil || err != nil {
		t.Errorf("got %q, %v", warnings, err)
	}
}

func TestUnknownVariable_RefusesToBootstrapAlone(t *testing.T) {
	t.Chdir(t.TempDir())
	for dir, identity := range map[string]string{"member": `{"cluster_id":"c"}`, "waiting": `{"node_id":"n"}`} {
		if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "node.json"), []byte(identity), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	join := []string{"a"}
	for _, c := range []struct {
		entry   string
		cfg     node.Config
		file    string
		refused bool
	}{
		{entry: "MIW_JOINS=hidden", refused: true},
		{entry: "MIW_JOINS=hidden", cfg: node.Config{BootstrapExpect: 1}, refused: true},
		{entry: "MIW_JOINS=hidden", cfg: node.Config{DataDir: "waiting"}, refused: true},
		{entry: "MIW_JOINS=hidden", cfg: node.Config{DataDir: "member"}},
		{entry: "MIW_JOINS=hidden", cfg: node.Config{BootstrapExpect: 3}},
		{entry: "MIW_JOINS=hidden", cfg: node.Config{BootstrapExpect: 1, Join: join}},
		{entry: "MIW_JOINS="},
		{entry: "MIW_BOOTSTRAP=hidden", refused: true},
		{entry: "MIW_BOOTSTRAP=hidden", cfg: node.Config{BootstrapExpect: 1}},
		{entry: "MIW_BOOTSTRAP=hidden", cfg: node.Config{Join: join}},
		{entry: "MIW_CONFIG_FILE=hidden", refused: true},
		{entry: "MIW_CONFIG_FILE=hidden", file: "miw.yaml"},
		{entry: "MIW_DATADIR=hidden", cfg: node.Config{DataDir: DefaultDataDir}, refused: true},
		{entry: "MIW_DATADIR=hidden", cfg: node.Config{DataDir: "other"}},
		{entry: "MIW_ZONES=hidden"},
		{entry: "MIW_UNHEARD_OF=hidden"},
	} {
		texts, err := CheckVariables([]string{c.entry}, c.cfg, c.file, nil)
		if err != nil {
			texts = append(texts, err.Error())
		}
		name, _, _ := strings.Cut(c.entry, "=")
		if (err != nil) != c.refused || len(texts) != 1 || !strings.Contains(texts[0], name) || strings.Contains(texts[0], "hidden") {
			t.Errorf("%s with %q, join %v, expect %d, file %q: got %q, error %v", c.entry, c.cfg.DataDir, c.cfg.Join, c.cfg.BootstrapExpect, c.file, texts, err != nil)
		}
	}
}

func TestUnknownVariable_IsNamedWithOtherErrors(t *testing.T) {
	_, err := CheckVariables([]string{"MIW_SECRETS=x"}, node.Config{}, "", errors.New("no secret"))
	want := []string{"no secret", `unknown variable "MIW_SECRETS" is ignored, did you mean MIW_SECRET?`}
	if err == nil || !slices.Equal(strings.Split(err.Error(), "\n"), want) {
		t.Errorf("got %v", err)
	}
}
