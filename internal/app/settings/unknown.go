package settings

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/node"
)

// CheckPod fails if the node would bootstrap a cluster of one by default in a Kubernetes pod.
func CheckPod(environ []string, c node.Config) error {
	inPod := slices.ContainsFunc(environ, func(entry string) bool {
		return strings.HasPrefix(entry, "KUBERNETES_SERVICE_HOST=") && !strings.HasSuffix(entry, "=")
	})
	if inPod && len(c.Join) == 0 && c.BootstrapExpect == 0 && !hasCluster(c.DataDir) {
		return errors.New("this node is new and runs on Kubernetes, " + errdetail.NoJoin)
	}
	return nil
}

// CheckVariables returns a warning for each unknown variable in environ. It fails if one
// resembles a setting without which the node would bootstrap a cluster of one. configFile is the result of ConfigPath.
//
// invalid holds the other errors of the configuration. The returned error includes them and
// the warnings, because a misspelt variable may be their cause.
func CheckVariables(environ []string, c node.Config, configFile string, invalid error) (warnings []string, err error) {
	missing := map[string]bool{
		"MIW_JOIN": len(c.Join) == 0, "MIW_BOOTSTRAP_EXPECT": c.BootstrapExpect == 0,
		"MIW_CONFIG":   configFile == "",            // the file may have those two
		"MIW_DATA_DIR": c.DataDir == DefaultDataDir, // the intended directory may have a cluster
	}
	alone := c.BootstrapExpect == 1 || c.BootstrapExpect == 0 && len(c.Join) == 0
	errs, failed := []error{invalid}, invalid != nil
	for _, entry := range slices.Sorted(slices.Values(environ)) {
		name, value, _ := strings.Cut(entry, "=")
		if runtime.GOOS == "windows" {
			name = strings.ToUpper(name) // names are not case-sensitive
		}
		meant, unknown := classifyVariable(name, value)
		if !unknown {
			continue
		}
		text := fmt.Sprintf("unknown variable %.60q is ignored", name)
		switch {
		case missing[meant] && value != "" && alone && !hasCluster(c.DataDir):
			text = fmt.Sprintf("unknown variable %.60q resembles %s, without which this node would bootstrap a new cluster of one: rename it to %[2]s, or unset it to run alone", name, meant)
			failed = true
		case meant != "":
			text += ", did you mean " + meant + "?"
		}
		warnings, errs = append(warnings, text), append(errs, errors.New(text))
	}
	if failed {
		return nil, errors.Join(errs...)
	}
	return warnings, nil
}

// hasCluster reports whether a data directory belongs to a cluster or holds a restored one. It also
// returns true for one that cannot be read, which the node reports.
func hasCluster(dataDir string) bool {
	dataDir = userpath.Resolve(dataDir)
	if _, err := os.Stat(filepath.Join(dataDir, "recovery.json")); err == nil {
		return true
	}
	data, err := os.ReadFile(filepath.Join(dataDir, "node.json"))
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	var identity struct {
		ClusterID string `json:"cluster_id"`
	}
	return json.Unmarshal(data, &identity) != nil || identity.ClusterID != ""
}

var (
	// otherVariable matches the variables that are not settings. A node inherits them from a
	// command that starts it, or shares them with clients, deployment files and tests.
	otherVariable = lazyregexp.New(`^MIW_(KEY|TOKEN|SLOT|ADDR|RUN|DUE|HEARTBEAT_FILE|WORKER_ID|GUARD_ROLE|CRON_(MISSED|TIMEOUT|JITTER|RETRIES|RETRY_DELAY|RETRY_LOST|AT_MOST_ONCE)|` +
		`TIMEOUT|WATCH|IMAGE|SOAK|SIM_LOG|TORTURE(_LIFE)?|TEST_\w+)$`)
	// serviceLink matches the NAME=VALUE entries that Kubernetes and Docker set for a service.
	serviceLink = lazyregexp.New(`^\w+_((SERVICE_(HOST|PORT\w*)|PORT_\d+_(TCP|UDP|SCTP)\w*|ENV_[^=]+)=|PORT=(tcp|udp|sctp)://|NAME=/)`)

	// These match a name without separators.
	variablePrefix = lazyregexp.New(`^(MIW|MWI|IMW)(NODE)?(CLUSTER)?`)
	variableSuffix = lazyregexp.New(`(ADDRS?|ADDRESS(ES)?|HOSTS?|NODES|PEERS|URLS?|LIST|FILE|PATH)$`)
	separators     = lazyregexp.New(`[^A-Z0-9]`)
)

// synonyms are names, without prefix and separators, that are likely guesses for a variable.
var synonyms = map[string]string{
	"PEERS": "MIW_JOIN", "SEEDS": "MIW_JOIN", "RETRYJOIN": "MIW_JOIN",
	"BOOTSTRAP": "MIW_BOOTSTRAP_EXPECT", "EXPECT": "MIW_BOOTSTRAP_EXPECT", "DATADIRECTORY": "MIW_DATA_DIR",
}

// classifyVariable reports whether a variable seems to be meant for miwnode but has no effect,
// and which one it resembles, if any. A name that does not start with MIW_ is reported only if it
// resembles one.
func classifyVariable(name, value string) (meant string, unknown bool) {
	known := []string{"MIW_CONFIG", SecretVariable}
	for _, s := range All {
		known = append(known, s.Env())
	}
	plain := separators().ReplaceAllString(strings.ToUpper(name), "")
	if !variablePrefix().MatchString(plain) || slices.Contains(known, name) || otherVariable().MatchString(name) || serviceLink().MatchString(name+"="+value) {
		return "", false
	}
	plain = variablePrefix().ReplaceAllString(plain, "")
	for _, word := range []string{plain, variableSuffix().ReplaceAllString(plain, "")} {
		meant = synonyms[word]
		best := min(len(word)/3, 2) + 1 // a short name tolerates fewer edits
		for _, k := range known {
			if d := editDistance(word, strings.ReplaceAll(strings.TrimPrefix(k, "MIW_"), "_", "")); d < best {
				meant, best = k, d
			}
		}
		if meant != "" {
			return meant, true
		}
	}
	return "", strings.HasPrefix(name, "MIW_")
}

// editDistance returns the number of insertions, deletions, substitutions and swaps of adjacent
// bytes that turn a into b.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1)
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			case i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-2][j-2])
			default:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-1][j-1])
			}
		}
	}
	return d[len(a)][len(b)]
}
