package settings

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/node"
)

// DefaultDataDir is the default of --data-dir.
const DefaultDataDir = "miw-data"

// SecretVariable is the environment variable that holds the cluster secret itself. It
// deliberately has no flag and no key in the config file.
const SecretVariable = "MIW_SECRET"

// Kind is the type of a setting's value.
type Kind int

// The kinds.
const (
	KindString Kind = iota + 1
	KindDuration
	KindList  // repeatable; comma-separated in the environment
	KindLines // repeatable; newline-separated in the environment
	KindBool
)

// Setting describes one setting.
type Setting struct {
	Name    string
	Kind    Kind
	Default string // "" for none
	Usage   string
}

// All lists the settings.
var All = []Setting{
	{"id", KindString, "", "node ID (default: generated at the first start and stored in the data directory)"},
	{"data-dir", KindString, DefaultDataDir, "data directory for the node's identity, Raft log, snapshots and miw.sock"},
	{"moved", KindBool, "false", "accept a data directory that was moved or restored; set it for one start only, and only if no other copy remains"},
	{"supersede", KindBool, "false", "let a restored or recovered node replace the old generation even if that still has a quorum; its nodes then stop"},
	{"bind", KindString, "127.0.0.1:7400", "host:port for cluster traffic, UDP and TCP"},
	{"advertise", KindString, "", "host:port at which peers reach this node (default: --bind, or the local address of the route to the peers)"},
	{"api", KindString, "127.0.0.1:7480", "host:port of the HTTP API, or off to serve only the Unix socket"},
	{"api-max-connections", KindString, "4096", "maximum number of API connections, for TCP and the Unix socket each; capped at an eighth of ulimit -n"},
	{"socket-group", KindString, "", "name or number of a group whose members may use miw.sock; they get the whole API, and search permission on the data directory"},
	{"socket-mode", KindString, "", "octal mode of miw.sock; connecting takes write permission (default: 0600, or 0660 with --socket-group)"},
	{"health-addr", KindString, "", "host:port for plain HTTP without a token, serving only /healthz, /readyz, /servingz and /metrics"},
	{"join", KindList, "", "address of a member to join: host:port, a host (port 7400), or srv:NAME for DNS SRV records (repeatable, or separated by commas or spaces)"},
	{"bootstrap-expect", KindString, "", "number of nodes that bootstrap a new cluster together (default: 1 without --join, but it must be set beyond loopback and on Kubernetes)"},
	{"cluster-name", KindString, "", "name of the cluster; the node does not join or bootstrap with nodes that have another"},
	{"bootstrap-grant-delay", KindDuration, "", "time for which a new cluster grants no lease, so that the holders of a lost --ephemeral cluster have stopped; an ephemeral node refuses clients with a longer TTL; 0 turns both off (default: --drain-timeout plus --session-ttl with --ephemeral, and otherwise 0)"},
	{"voters", KindString, "5", "target number of voters: 1, 3, 5 or 7"},
	{"min-voters", KindString, "", "minimum number of voters; above it, a voter that stops or fails is demoted even without a replacement (default: the larger of 3 and --bootstrap-expect, at most --voters)"},
	{"ephemeral", KindBool, "false", "the data directory does not outlive the process: leave the cluster at exit, and bootstrap only if no --join address has a cluster; setting it to either value accepts a data directory on overlayfs"},
	{"auto-recover", KindDuration, "0s", "recover from a lost quorum once the lost --ephemeral replicas have been replaced for this long, at least 45s; safe only if a replica that the --join name no longer lists has stopped or is stopping, and does not return while it cannot reach its successors; 0 turns it off"},
	{"quorum-wait", KindDuration, "0s", "time for which a stopping voter keeps voting after its drain, while another is down and a third would lose the quorum; meant for a StatefulSet"},
	{"reap-after", KindDuration, "", "remove a non-voter that is unreachable for this long (default: 1h, or 1m with --ephemeral)"},
	{"upgrade-delay", KindDuration, "24h", "time for which a rollback stays possible after every member runs a release with a newer state version; 0s turns the delay off; applies to a new cluster only if set"},
	{"service-url", KindString, "", "URL at which other replicas reach the application's own HTTP server, such as http://:8080; an omitted host is the advertised one"},
	{"zone", KindString, "", "failure domain of this node"},
	{"label", KindList, "", "label for planners and operators, as KEY=VALUE (repeatable)"},
	{"session-ttl", KindDuration, "10s", "time for which the node's session survives without a confirmed keep-alive"},
	{"renew-interval", KindDuration, "", "interval between keep-alives (default: a fifth of --session-ttl, at most 2s)"},
	{"margin", KindDuration, "", "safety margin for clocks that run at different rates (default: a tenth of --session-ttl)"},
	{"stop-budget", KindDuration, "", "time between asking work to stop and forcing it, when its lease is lost (default: a tenth of --session-ttl, at most 1s)"},
	{"drain-timeout", KindDuration, "30s", "maximum time that a run may continue during a drain"},
	{"kill-timeout", KindDuration, "5s", "maximum time that a canceled run may take to exit"},
	{"raft-timeout", KindDuration, "500ms", "Raft heartbeat and election timeout"},
	{"secret-file", KindString, "", "file with the cluster secret (see miwnode keygen), which replaces --tls-ca and --gossip-key-file; alternatively, set MIW_SECRET to the secret itself"},
	{"tls-ca", KindString, "", "PEM file with the cluster's CA certificate"},
	{"tls-cert", KindString, "", "PEM file with this node's certificate, for cluster traffic and --api; with a secret, for --api only"},
	{"tls-key", KindString, "", "PEM file with the private key of --tls-cert"},
	{"tls-shared-name", KindString, "", "accept any certificate valid for this DNS name instead of one per node ID, for a shared or wildcard certificate"},
	{"gossip-key-file", KindString, "", "file with one or more gossip keys, one per line (see miwnode keygen)"},
	{"api-token-file", KindString, "", "file with API tokens that have full access; with any token file, clients must send a token over TCP"},
	{"api-read-token-file", KindString, "", "file with API tokens that can only read, and do not see the arguments, environment values or config of workers"},
	{"api-client-token-file", KindString, "", "file with API tokens for sessions, leases, groups and job records, which is enough for miwnode exec and the client libraries"},
	{"insecure", KindBool, "false", "allow non-loopback addresses, and other local users, without a secret, TLS or tokens"},
	{"workers", KindBool, "true", "load and run workers on this node"},
	{"allow-private-sources", KindBool, "false", "allow worker code to be fetched from URLs with private addresses"},
	{"log-level", KindString, "info", "log level: debug, info, warn or error"},
	{"log-format", KindString, "text", "log format: text or json"},
	{"group", KindList, "", "YAML or JSON file that defines groups of commands, which are distributed across the nodes in each group (repeatable)"},
	{"crontab", KindList, "", "user crontab whose entries run on one node at each due time (repeatable)"},
	{"singleton", KindLines, "", "run a command on exactly one node, as KEY=CMD (repeatable)"},
	{"stall-timeout", KindDuration, "", "stop and retry a command of --singleton or --group that does not touch $MIW_HEARTBEAT_FILE for this long (default: no limit)"},
}

// commandSettings concern commands, which only miwnode start runs.
var commandSettings = []string{"group", "crontab", "singleton", "stall-timeout"}

// credentialSettings turn authentication or encryption off when they are empty.
var credentialSettings = []string{"api-token-file", "api-read-token-file", "api-client-token-file", "gossip-key-file", "secret-file", "tls-ca", "tls-cert", "tls-key"}

// pathSettings name files or directories.
var pathSettings = append([]string{"data-dir", "group", "crontab"}, credentialSettings...)

// Env returns the name of the setting's environment variable.
func (s Setting) Env() string {
	return "MIW_" + strings.ToUpper(strings.ReplaceAll(s.Name, "-", "_"))
}

// Value is the value of a setting and its origin.
type Value struct {
	Values []string
	Origin string   // as shown in messages: "--bind", "MIW_BIND", "miw.yaml: bind" or "default"
	notes  []string // about a value that is probably unintended
}

// Text returns the last value, or "".
func (r Value) Text() string {
	if len(r.Values) == 0 {
		return ""
	}
	return r.Values[len(r.Values)-1]
}

// Values holds the value of each setting by name.
type Values map[string]Value

// Resolve merges the defaults, the config file, the environment and the flags, in
// increasing priority. It reports all errors in the file. flags holds the values on the
// command line by setting, and configFlags those of --config.
func Resolve(flags map[string][]Value, configFlags []string, lookupEnv func(string) (string, bool)) (Values, error) {
	var errs []error
	all, fromFile := Values{}, map[string][]string{}
	file, _ := lookupEnv("MIW_CONFIG")
	var replaced []string
	for _, next := range configFlags {
		if next != "" {
			replaced, file = append(replaced, file), next
		}
	}
	if path, _, err := userfile.ExpandHome(file, lookupEnv); err != nil {
		errs = append(errs, fmt.Errorf("--config is %q: %w", file, err))
	} else if path != "" {
		var blank bool
		fromFile, blank, err = readConfigFile(path)
		errs = append(errs, err)
		if blank && path != os.DevNull { // which is chosen for being empty
			all[blankFile] = Value{Values: []string{path}}
		}
	}
	for _, s := range All {
		r := Value{Origin: "default"}
		if s.Default != "" {
			r.Values = []string{s.Default}
		}
		layers := []Value{r}
		if values, ok := fromFile[s.Name]; ok {
			layers = append(layers, Value{Values: values, Origin: file + ": " + s.Name})
		}
		if value, ok := lookupEnv(s.Env()); ok {
			layers = append(layers, s.fromEnv(value))
		}
		layers = append(layers, flags[s.Name]...)
		r = layers[len(layers)-1]
		switch below, cleared := clearedLayer(layers); {
		case !cleared:
		case slices.Contains(credentialSettings, s.Name):
			errs = append(errs, fmt.Errorf("%s is empty and would turn off %s (%q): remove the empty value, or both to run without it", r.Origin, below.Origin, below.Text()))
		default:
			r.notes = append(r.notes, fmt.Sprintf("%s is empty and overrides %s (%.60q)", r.Origin, below.Origin, below.Text()))
		}
		if s.Name == "join" {
			r.splitAddresses()
		} else if slices.Contains(pathSettings, s.Name) {
			errs = append(errs, r.expandPaths(lookupEnv))
		}
		all[s.Name] = r
	}
	all.deriveTiming()
	if value, _ := lookupEnv(SecretVariable); value != "" {
		all[SecretVariable] = Value{Values: []string{value}, Origin: SecretVariable}
	}
	errs = append(errs, os.Unsetenv(SecretVariable)) // no child process may inherit it
	for _, path := range replaced {
		path, _, _ = userfile.ExpandHome(path, lookupEnv)
		errs = append(errs, all.checkNotDropped(path, file))
	}
	return all, errors.Join(errs...)
}

// clearedLayer returns the given value that an empty one overrides, if any. Such an empty
// value usually comes from an unset shell or template variable.
func clearedLayer(layers []Value) (Value, bool) {
	top := layers[len(layers)-1]
	for _, l := range slices.Backward(layers[1:]) {
		if strings.Join(top.Values, "") == "" && l.Text() != "" {
			return l, true
		}
	}
	return Value{}, false
}

// splitAddresses splits the values at commas and white space, which no address contains.
func (r *Value) splitAddresses() {
	addrs := strings.FieldsFunc(strings.Join(r.Values, ","), func(c rune) bool { return c == ',' || unicode.IsSpace(c) })
	if len(addrs) == 0 && len(r.Values) > 0 {
		addrs = []string{""} // an error, whereas a node without addresses bootstraps a new cluster
	}
	r.Values = addrs
	if i := slices.IndexFunc(addrs, func(addr string) bool { return strings.ContainsAny(addr, `"';=$/#`) }); i >= 0 {
		r.notes = append(r.notes, fmt.Sprintf("%s has %.60q, which cannot be a host name: separate plain addresses with commas", r.Origin, addrs[i]))
	}
}

var unexpanded = lazyregexp.New(`^~|\$[{\w]`)

// expandPaths replaces ~ with the home directory.
func (r *Value) expandPaths(lookupEnv func(string) (string, bool)) error {
	r.Values = slices.Clone(r.Values)
	for i, value := range r.Values {
		path, note, err := userfile.ExpandHome(value, lookupEnv)
		if err != nil {
			return fmt.Errorf("%s is %q: %w", r.Origin, value, err)
		}
		if note == "" && path == value && unexpanded().MatchString(path) {
			note = "the path is used as it is, because variables and ~user are not expanded"
		}
		if note != "" {
			r.notes = append(r.notes, fmt.Sprintf("%s is %q: %s", r.Origin, value, note))
		}
		r.Values[i] = path
	}
	return nil
}

// deriveTiming fills in the defaults that depend on the session TTL.
func (s Values) deriveTiming() {
	var t node.Timing
	NewBuilder(s).timing(&t) // Apply reports the errors
	t = t.WithDefaults()
	for name, d := range map[string]time.Duration{"renew-interval": t.RenewInterval, "margin": t.Margin, "stop-budget": t.StopBudget} {
		if s[name].Origin == "default" {
			s[name] = Value{Values: []string{d.String()}, Origin: "default"}
		}
	}
}

// checkNotDropped returns an error if replacing one config file with another would drop a
// setting that restricts access.
func (s Values) checkNotDropped(replaced, used string) error {
	values, _, _ := readConfigFile(replaced) // a file that is not used need not exist or be valid
	restricts := map[string]bool{"api": slices.Contains(values["api"], "off")}
	if run, err := strconv.ParseBool(Value{Values: values["workers"]}.Text()); err == nil {
		restricts["workers"] = !run
	}
	for _, name := range credentialSettings {
		restricts[name] = Value{Values: values[name]}.Text() != ""
	}
	restricts["secret-file"] = restricts["secret-file"] && s[SecretVariable].Text() == ""
	for _, name := range slices.Sorted(maps.Keys(restricts)) {
		if restricts[name] && (s[name].Origin == "default" || s[name].Text() == "") {
			return fmt.Errorf("--config: %s replaces %s, whose %s would be lost: files are not merged, so use one file or repeat the setting", used, replaced, name)
		}
	}
	return nil
}

// Print writes the settings in the format of --config, with their origins as comments.
func (s Values) Print(out io.Writer) error {
	width := 0
	texts := make([]string, len(All))
	for i, st := range All {
		texts[i] = st.Name + ": " + yamlText(st.Kind, s[st.Name].Values)
		width = max(width, min(len(texts[i]), 48))
	}
	for i, st := range All {
		if _, err := fmt.Fprintf(out, "%-*s  # %s\n", width, texts[i], s[st.Name].Origin); err != nil {
			return err
		}
	}
	if s[SecretVariable].Text() != "" {
		_, err := fmt.Fprintf(out, "# %s is set; its value is not shown\n", SecretVariable)
		return err
	}
	return nil
}

func yamlText(k Kind, values []string) string {
	quote := func(s string) string {
		b, err := yaml.Marshal(&yaml.Node{Kind: yaml.ScalarNode, Value: s, Style: yaml.DoubleQuotedStyle})
		if err != nil {
			return fmt.Sprintf("%q", s)
		}
		return strings.TrimSpace(string(b))
	}
	switch k {
	case KindList, KindLines:
		quoted := make([]string, len(values))
		for i, v := range values {
			quoted[i] = quote(v)
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	case KindBool:
		return Value{Values: values}.Text()
	case KindString, KindDuration:
	}
	if len(values) == 0 {
		return ""
	}
	return quote(values[len(values)-1])
}
