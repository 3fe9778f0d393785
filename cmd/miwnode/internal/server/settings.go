package server

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
)

// Each setting of start is a flag, an environment variable MIW_<FLAG> and a key of the
// --config file. The flag overrides the variable, which overrides the file.

type kind int

const (
	kindString kind = iota + 1
	kindDuration
	kindList  // repeatable; comma-separated in the environment
	kindLines // repeatable; newline-separated in the environment
	kindBool
)

type setting struct {
	name  string
	kind  kind
	value string // default, or "" for none
	usage string
}

var startSettings = []setting{
	{"id", kindString, "", "node ID (default: generated at the first start and stored in the data directory)"},
	{"data-dir", kindString, cmdutil.DefaultDataDir, "data directory for the node's identity, Raft log, snapshots and miw.sock"},
	{"moved", kindBool, "false", "accept a data directory that was moved or restored; set it for one start only, and only if no other copy remains"},
	{"bind", kindString, "127.0.0.1:7400", "host:port for cluster traffic, UDP and TCP"},
	{"advertise", kindString, "", "host:port at which peers reach this node (default: derived from --bind)"},
	{"api", kindString, "127.0.0.1:7480", "host:port of the HTTP API, or off to serve only the Unix socket"},
	{"api-max-connections", kindString, "4096", "maximum number of API connections, for TCP and the Unix socket each; capped at an eighth of ulimit -n"},
	{"socket-group", kindString, "", "name or number of a group whose members may use miw.sock; they get the whole API, and search permission on the data directory"},
	{"socket-mode", kindString, "", "octal mode of miw.sock; connecting takes write permission (default: 0600, or 0660 with --socket-group)"},
	{"health-addr", kindString, "", "host:port for plain HTTP without a token, serving only /healthz, /readyz and /metrics"},
	{"join", kindList, "", "address of a member to join: host:port, a host (port 7400), or srv:NAME for DNS SRV records (repeatable, or separated by commas or spaces)"},
	{"bootstrap-expect", kindString, "", "number of nodes that bootstrap a new cluster together (default: 1 without --join)"},
	{"voters", kindString, "5", "target number of voters: 1, 3, 5 or 7"},
	{"min-voters", kindString, "", "minimum number of voters; above it, a voter that stops or fails is demoted even without a replacement (default: the larger of 3 and --bootstrap-expect, at most --voters)"},
	{"ephemeral", kindBool, "false", "the data directory does not outlive the process: leave the cluster at exit, and bootstrap only if no --join address has a cluster"},
	{"reap-after", kindDuration, "", "remove a non-voter that is unreachable for this long (default: 1h, or 1m with --ephemeral)"},
	{"zone", kindString, "", "failure domain of this node"},
	{"label", kindList, "", "label for planners and operators, as KEY=VALUE (repeatable)"},
	{"session-ttl", kindDuration, "10s", "time for which the node's session survives without a confirmed keep-alive"},
	{"renew-interval", kindDuration, "", "interval between keep-alives (default: 2s, or a fifth of --session-ttl if the TTL is too short for that)"},
	{"margin", kindDuration, "", "safety margin for clocks that run at different rates (default: a tenth of --session-ttl, but at least 1s if the TTL has room for that)"},
	{"stop-budget", kindDuration, "", "time between asking work to stop and forcing it, when its lease is lost (default: 1s, or a tenth of --session-ttl if the TTL is too short for that)"},
	{"drain-timeout", kindDuration, "30s", "maximum time that a run may continue during a drain"},
	{"kill-timeout", kindDuration, "5s", "maximum time that a canceled run may take to exit"},
	{"raft-timeout", kindDuration, "500ms", "Raft heartbeat and election timeout"},
	{"secret-file", kindString, "", "file with the cluster secret (see miwnode keygen), which replaces --tls-ca and --gossip-key-file; alternatively, set MIW_SECRET to the secret itself"},
	{"tls-ca", kindString, "", "PEM file with the cluster's CA certificate"},
	{"tls-cert", kindString, "", "PEM file with this node's certificate, for cluster traffic and --api; with a secret, for --api only"},
	{"tls-key", kindString, "", "PEM file with the private key of --tls-cert"},
	{"tls-shared-name", kindString, "", "accept any certificate valid for this DNS name instead of one per node ID, for a shared or wildcard certificate"},
	{"gossip-key-file", kindString, "", "file with one or more gossip keys, one per line (see miwnode keygen)"},
	{"api-token-file", kindString, "", "file with the token that API clients must send over TCP"},
	{"insecure", kindBool, "false", "allow non-loopback addresses without a secret, TLS or tokens"},
	{"workers", kindBool, "true", "load and run workers on this node"},
	{"allow-private-sources", kindBool, "false", "allow worker code to be fetched from URLs with private addresses"},
	{"log-level", kindString, "info", "log level: debug, info, warn or error"},
	{"log-format", kindString, "text", "log format: text or json"},
	{"group", kindList, "", "YAML or JSON file that defines groups of commands, which are distributed across the nodes in each group (repeatable)"},
	{"singleton", kindLines, "", "run a command on exactly one node, as KEY=CMD (repeatable)"},
}

// credentialSettings turn authentication or encryption off when they are empty.
var credentialSettings = []string{"api-token-file", "gossip-key-file", "secret-file", "tls-ca", "tls-cert", "tls-key"}

// pathSettings name files or directories.
var pathSettings = append([]string{"data-dir", "group"}, credentialSettings...)

func (s setting) env() string {
	return "MIW_" + strings.ToUpper(strings.ReplaceAll(s.name, "-", "_"))
}

// resolved is the value of a setting and its origin.
type resolved struct {
	values []string
	origin string   // as shown in messages: "--bind", "MIW_BIND", "miw.yaml: bind" or "default"
	notes  []string // about a value that is probably unintended
}

func (r resolved) text() string {
	if len(r.values) == 0 {
		return ""
	}
	return r.values[len(r.values)-1]
}

type settings map[string]resolved

// stringFlag is a string flag that records every value if it is repeated.
type stringFlag struct {
	value string
	given []string
	kind  kind
}

func (f *stringFlag) String() string { return f.value }

func (f *stringFlag) Type() string {
	if f.kind == kindDuration {
		return "duration"
	}
	return "string"
}

func (f *stringFlag) Set(value string) error {
	f.value, f.given = value, append(f.given, value)
	return nil
}

// addSettingFlags declares the flags of start.
func addSettingFlags(cmd *cobra.Command) {
	for _, s := range startSettings {
		use := fmt.Sprintf("%s [$%s]", s.usage, s.env())
		switch s.kind {
		case kindBool:
			cmd.Flags().Bool(s.name, s.value == "true", use)
		case kindList, kindLines:
			cmd.Flags().StringArray(s.name, nil, use)
		case kindString, kindDuration:
			cmd.Flags().Var(&stringFlag{value: s.value, kind: s.kind}, s.name, use)
		}
	}
	for name, words := range map[string][]string{
		"log-level": {"debug", "info", "warn", "error"}, "log-format": {"text", "json"}, "voters": {"1", "3", "5", "7"},
	} {
		cmdutil.CompleteWords(cmd, name, words...)
	}
}

// resolve merges the defaults, the config file, the environment and the flags, in
// increasing priority. It reports all errors in the file.
func resolve(cmd *cobra.Command, configFlags []string, lookupEnv func(string) (string, bool)) (settings, error) {
	var errs []error
	fromFile := map[string][]string{}
	file, _ := lookupEnv("MIW_CONFIG")
	var replaced []string
	for _, next := range configFlags {
		if next != "" {
			replaced, file = append(replaced, file), next
		}
	}
	if path, _, err := cmdutil.ExpandHome(file, lookupEnv); err != nil {
		errs = append(errs, fmt.Errorf("--config is %q: %w", file, err))
	} else if path != "" {
		fromFile, err = readConfigFile(path)
		errs = append(errs, err)
	}
	all := settings{}
	for _, s := range startSettings {
		r := resolved{origin: "default"}
		if s.value != "" {
			r.values = []string{s.value}
		}
		layers := []resolved{r}
		if values, ok := fromFile[s.name]; ok {
			layers = append(layers, resolved{values: values, origin: file + ": " + s.name})
		}
		if value, ok := lookupEnv(s.env()); ok {
			layers = append(layers, resolved{values: splitEnv(s.kind, value), origin: s.env()})
		}
		layers = append(layers, s.flagLayers(cmd)...)
		r = layers[len(layers)-1]
		switch below, cleared := clearedLayer(layers); {
		case !cleared:
		case slices.Contains(credentialSettings, s.name):
			errs = append(errs, fmt.Errorf("%s is empty and would turn off %s (%q): remove the empty value, or both to run without it", r.origin, below.origin, below.text()))
		default:
			r.notes = append(r.notes, fmt.Sprintf("%s is empty and overrides %s (%.60q)", r.origin, below.origin, below.text()))
		}
		if s.name == "join" {
			r.splitAddresses()
		} else if slices.Contains(pathSettings, s.name) {
			errs = append(errs, r.expandPaths(lookupEnv))
		}
		all[s.name] = r
	}
	all.deriveTiming()
	if value, _ := lookupEnv(cmdutil.SecretVariable); value != "" {
		all[cmdutil.SecretVariable] = resolved{values: []string{value}, origin: cmdutil.SecretVariable}
	}
	errs = append(errs, os.Unsetenv(cmdutil.SecretVariable)) // no child process may inherit it
	for _, path := range replaced {
		path, _, _ = cmdutil.ExpandHome(path, lookupEnv)
		errs = append(errs, all.checkNotDropped(path, file))
	}
	return all, errors.Join(errs...)
}

// flagLayers returns the values that the command line gives s. The last one wins.
func (s setting) flagLayers(cmd *cobra.Command) (layers []resolved) {
	flag, origin := cmd.Flags().Lookup(s.name), "--"+s.name
	switch {
	case !flag.Changed:
	case s.kind == kindString, s.kind == kindDuration:
		for _, value := range flag.Value.(*stringFlag).given {
			layers = append(layers, resolved{values: []string{value}, origin: origin})
		}
	case s.kind == kindBool:
		layers = []resolved{{values: []string{flag.Value.String()}, origin: origin}}
	default:
		values, _ := cmd.Flags().GetStringArray(s.name)
		layers = []resolved{{values: values, origin: origin}}
	}
	return layers
}

// clearedLayer returns the given value that an empty one overrides, if any. Such an empty
// value usually comes from an unset shell or template variable.
func clearedLayer(layers []resolved) (resolved, bool) {
	top := layers[len(layers)-1]
	for _, l := range slices.Backward(layers[1:]) {
		if strings.Join(top.values, "") == "" && l.text() != "" {
			return l, true
		}
	}
	return resolved{}, false
}

// splitAddresses splits the values at commas and white space, which no address contains.
func (r *resolved) splitAddresses() {
	addrs := strings.FieldsFunc(strings.Join(r.values, ","), func(c rune) bool { return c == ',' || unicode.IsSpace(c) })
	if len(addrs) == 0 && len(r.values) > 0 {
		addrs = []string{""} // an error, whereas a node without addresses bootstraps a new cluster
	}
	r.values = addrs
	if i := slices.IndexFunc(addrs, func(addr string) bool { return strings.ContainsAny(addr, `"';=$/`) }); i >= 0 {
		r.notes = append(r.notes, fmt.Sprintf("%s has %.60q, which cannot be a host name: separate plain addresses with commas", r.origin, addrs[i]))
	}
}

var unexpanded = regexp.MustCompile(`^~|\$[{\w]`)

// expandPaths replaces ~ with the home directory.
func (r *resolved) expandPaths(lookupEnv func(string) (string, bool)) error {
	r.values = slices.Clone(r.values)
	for i, value := range r.values {
		path, note, err := cmdutil.ExpandHome(value, lookupEnv)
		if err != nil {
			return fmt.Errorf("%s is %q: %w", r.origin, value, err)
		}
		if note == "" && path == value && unexpanded.MatchString(path) {
			note = "the path is used as it is, because variables and ~user are not expanded"
		}
		if note != "" {
			r.notes = append(r.notes, fmt.Sprintf("%s is %q: %s", r.origin, value, note))
		}
		r.values[i] = path
	}
	return nil
}

// deriveTiming fills in the defaults that depend on the session TTL.
func (s settings) deriveTiming() {
	t := newBuilder(s).timing().WithDefaults() // build reports the errors
	for name, d := range map[string]time.Duration{"renew-interval": t.RenewInterval, "margin": t.Margin, "stop-budget": t.StopBudget} {
		if s[name].origin == "default" {
			s[name] = resolved{values: []string{d.String()}, origin: "default"}
		}
	}
}

// checkNotDropped returns an error if replacing one config file with another would drop a
// setting that restricts access.
func (s settings) checkNotDropped(replaced, used string) error {
	values, _ := readConfigFile(replaced) // a file that is not used need not exist or be valid
	restricts := map[string]bool{"api": slices.Contains(values["api"], "off")}
	if run, err := strconv.ParseBool(resolved{values: values["workers"]}.text()); err == nil {
		restricts["workers"] = !run
	}
	for _, name := range credentialSettings {
		restricts[name] = resolved{values: values[name]}.text() != ""
	}
	restricts["secret-file"] = restricts["secret-file"] && s[cmdutil.SecretVariable].text() == ""
	for _, name := range sortedNames(restricts) {
		if restricts[name] && (s[name].origin == "default" || s[name].text() == "") {
			return fmt.Errorf("--config: %s replaces %s, whose %s would be lost: files are not merged, so use one file or repeat the setting", used, replaced, name)
		}
	}
	return nil
}

func splitEnv(k kind, value string) []string {
	sep := ""
	switch k {
	case kindList:
		sep = ","
	case kindLines:
		sep = "\n"
	case kindString, kindDuration, kindBool:
		return []string{value}
	}
	var values []string
	for _, v := range strings.Split(value, sep) {
		if v = strings.TrimSpace(v); v != "" {
			values = append(values, v)
		}
	}
	return values
}

// print writes the settings in the format of --config, with their origins as comments.
func (s settings) print(out io.Writer) error {
	width := 0
	texts := make([]string, len(startSettings))
	for i, st := range startSettings {
		texts[i] = st.name + ": " + yamlText(st.kind, s[st.name].values)
		width = max(width, min(len(texts[i]), 48))
	}
	for i, st := range startSettings {
		if _, err := fmt.Fprintf(out, "%-*s  # %s\n", width, texts[i], s[st.name].origin); err != nil {
			return err
		}
	}
	if s[cmdutil.SecretVariable].text() != "" {
		_, err := fmt.Fprintf(out, "# %s is set; its value is not shown\n", cmdutil.SecretVariable)
		return err
	}
	return nil
}

func yamlText(k kind, values []string) string {
	quote := func(s string) string {
		b, err := yaml.Marshal(&yaml.Node{Kind: yaml.ScalarNode, Value: s, Style: yaml.DoubleQuotedStyle})
		if err != nil {
			return fmt.Sprintf("%q", s)
		}
		return strings.TrimSpace(string(b))
	}
	switch k {
	case kindList, kindLines:
		quoted := make([]string, len(values))
		for i, v := range values {
			quoted[i] = quote(v)
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	case kindBool:
		return resolved{values: values}.text()
	case kindString, kindDuration:
	}
	if len(values) == 0 {
		return ""
	}
	return quote(values[len(values)-1])
}
