package server

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/internal/asynclog"
	"github.com/miwnode/miwnode/internal/duration"
	"github.com/miwnode/miwnode/internal/errdetail"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// startConfig is the parsed form of the settings.
type startConfig struct {
	node       node.Config
	server     api.ServerConfig
	apiConns   int
	healthAddr string
	singletons []singleton
	groups     []groupFile
	workers    workerConfig
	log        *slog.Logger

	settings settings
	valid    bool    // build found no error
	notes    []error // about the commands and labels
}

// singleton is a command that runs on exactly one node.
type singleton struct {
	key  string
	argv []string
}

// build converts the settings to a startConfig. It reports all errors at once, each with
// the setting and its origin.
func (s settings) build(stderr io.Writer) (startConfig, error) {
	b := newBuilder(s)
	var c startConfig
	c.log = b.logger(stderr)
	c.node = node.Config{
		DataDir: b.text("data-dir"), Moved: b.boolean("moved"), Bind: b.text("bind"), Advertise: b.text("advertise"),
		Join: s["join"].values, BootstrapExpect: b.number("bootstrap-expect"), ID: b.text("id"), Voters: b.number("voters"),
		MinVoters: b.number("min-voters"), Ephemeral: b.boolean("ephemeral"),
		Zone: b.text("zone"), Labels: b.labels(), Insecure: b.boolean("insecure"),
		Timing: b.timing(), Logger: c.log,
	}
	if b.text("bootstrap-expect") == "0" {
		b.errorf("bootstrap-expect", "is 0: it must be at least 1; omit it if --join points to an existing cluster")
	}
	if b.text("min-voters") == "0" {
		b.errorf("min-voters", "is 0: it must be at least 1")
	}
	if b.text("reap-after") != "" {
		c.node.ReapAfter = b.duration("reap-after")
	}
	c.healthAddr = b.healthAddr()
	secretsRead := b.secrets(&c.node)
	c.server = api.ServerConfig{
		Socket: filepath.Join(c.node.DataDir, api.SocketName), Listen: b.text("api"), TokenFile: b.text("api-token-file"),
		SocketGroup: b.text("socket-group"), SocketMode: b.mode("socket-mode"),
		TLSCert: b.text("tls-cert"), TLSKey: b.text("tls-key"), Insecure: c.node.Insecure, Logger: c.log,
	}
	if c.node.TLS != nil {
		c.server.TLS, c.server.TLSCert, c.server.TLSKey = c.node.TLS, "", ""
	}
	// Restricting the API is useless while the cluster port is open to other users.
	c.node.SameUser = c.server.TokenFile != "" || cmp.Or(c.server.Listen, "off") == "off"
	c.apiConns = b.number("api-max-connections")
	c.singletons = b.singletons()
	c.groups = b.groups()
	c.workers = workerConfig{run: b.boolean("workers"), allowPrivate: b.boolean("allow-private-sources")}
	validated := c.node
	validated.Insecure = validated.Insecure || !secretsRead // unreadable credentials were reported above
	b.addFieldErrors(validated.Validate())
	b.addFieldErrors(c.server.Validate())
	if port(c.server.Listen) != "" && port(c.server.Listen) == port(cmp.Or(c.node.Bind, node.DefaultBind)) {
		b.errorf("api", "is %s: --bind (%s) uses that port, choose another", c.server.Listen, c.node.Bind)
	}
	c.settings, c.valid, c.notes = s, b.errs.total == 0, b.notes.list
	return c, errors.Join(b.errs.list...)
}

// port returns the port of addr, or "" if the port is missing or 0.
func port(addr string) string {
	_, p, err := net.SplitHostPort(addr)
	if err != nil || p == "0" {
		return ""
	}
	return p
}

// warnings describes settings that are valid but probably unintended.
func (c startConfig) warnings() (all []string) {
	if expect := c.node.BootstrapExpect; expect > 1 {
		if len(c.node.Join) == 0 {
			all = append(all, fmt.Sprintf("--bootstrap-expect is %d without --join: this node cannot discover the others, so they must list it in their --join", expect))
		}
		if expect%2 == 0 {
			all = append(all, fmt.Sprintf("--bootstrap-expect is %d: an even number tolerates no more failures than %d", expect, expect-1))
		}
	}
	if c.node.Secret != nil && c.server.TLSCert != "" {
		all = append(all, "with a secret, --tls-cert and --tls-key serve only the API")
	}
	for _, s := range startSettings {
		all = append(all, c.settings[s.name].notes...)
	}
	var missing summary
	checked := map[string]bool{}
	for _, g := range c.groups {
		for _, w := range g.workloads {
			if checked[w.argv[0]] {
				continue
			}
			checked[w.argv[0]] = true
			if err := cmdutil.CheckCommand(w.argv); err != nil {
				missing.addf(g.path, "%s: workload %s: %v", g.path, w.key, err)
			}
		}
	}
	for _, note := range slices.Concat(c.notes, missing.list) {
		all = append(all, note.Error())
	}
	return all
}

// checkHost reports problems that depend on this host: commands that cannot be run, and
// anything that start would reject only after build.
func (c startConfig) checkHost() error {
	var errs summary
	if c.valid {
		errs.list = c.preflight()
	}
	for _, s := range c.singletons {
		if err := cmdutil.CheckCommand(s.argv); err != nil {
			errs.addf("singleton", "--singleton %s: %w", s.key, err)
		}
	}
	return errors.Join(errs.list...)
}

// builder parses settings and collects their errors.
type builder struct {
	settings settings
	errs     summary
	notes    summary
	invalid  map[string]bool // settings that already have an error
}

func newBuilder(s settings) *builder { return &builder{settings: s, invalid: map[string]bool{}} }

func (b *builder) text(name string) string { return b.settings[name].text() }

func (b *builder) errorf(name, format string, args ...any) {
	b.invalid[name] = true
	b.errs.addf(name+format, "%s "+format, append([]any{b.settings[name].origin}, args...)...)
}

func (b *builder) notef(name, format string, args ...any) {
	b.notes.addf(name+format, "%s "+format, append([]any{b.settings[name].origin}, args...)...)
}

// fieldNames maps the fields of the node and API configurations to their settings.
var fieldNames = map[string]string{
	"DataDir": "data-dir", "BootstrapExpect": "bootstrap-expect", "Voters": "voters", "MinVoters": "min-voters", "Join": "join", "Zone": "zone", "Labels": "label",
	"Bind": "bind", "Advertise": "advertise", "ID": "id", "Secret": "secret-file", "GossipKey": "gossip-key-file", "Insecure": "insecure",
	"SessionTTL": "session-ttl", "RenewInterval": "renew-interval", "Margin": "margin", "StopBudget": "stop-budget",
	"DrainTimeout": "drain-timeout", "KillTimeout": "kill-timeout", "RaftTimeout": "raft-timeout",
	"SocketGroup": "socket-group", "SocketMode": "socket-mode",
	"Listen": "api", "TokenFile": "api-token-file", "TLSCert": "tls-cert", "TLSKey": "tls-key", "TLS": "tls-cert",
}

var fieldName = regexp.MustCompile(`\b[A-Z][A-Za-z]+\b`)

// addFieldErrors records the errors in err, with field names replaced by setting names.
// The first field is the subject of an error and is named by the origin of its value. An
// error is dropped if its subject already has one.
func (b *builder) addFieldErrors(err error) {
	if err == nil {
		return
	}
	for _, e := range cmdutil.Flatten(err) {
		if errdetail.ReasonOf(e) == errdetail.DataDir {
			b.errs.add(e) // a word in its path must not be taken for a field name
			continue
		}
		subject := ""
		text := fieldName.ReplaceAllStringFunc(e.Error(), func(word string) string {
			name, ok := fieldNames[word]
			switch {
			case !ok:
				return word
			case subject == "":
				subject = name
				if r := b.settings[name]; r.origin != "default" {
					return r.origin
				}
			}
			return "--" + name
		})
		if !b.invalid[subject] {
			b.errs.addf(subject, "%s", text)
		}
	}
}

func (b *builder) timing() node.Timing {
	return node.Timing{
		SessionTTL: b.duration("session-ttl"), RenewInterval: b.duration("renew-interval"), Margin: b.duration("margin"),
		StopBudget: b.duration("stop-budget"), DrainTimeout: b.duration("drain-timeout"), KillTimeout: b.duration("kill-timeout"),
		RaftTimeout: b.duration("raft-timeout"),
	}
}

func (b *builder) duration(name string) time.Duration {
	s := b.text(name)
	switch d, err := duration.Parse(s); {
	case err != nil:
		b.errorf(name, "is %q: %w", s, err)
	case d <= 0:
		b.errorf(name, "is %q: it must be a positive duration such as 10s", s)
	default:
		return d
	}
	return 0
}

func (b *builder) number(name string) int {
	s := b.text(name)
	if s == "" {
		return 0
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 {
		b.errorf(name, "is %q: it must be a non-negative integer", s)
		return 0
	}
	return n
}

// mode parses permission bits, which are octal with or without a prefix.
func (b *builder) mode(name string) fs.FileMode {
	s := b.text(name)
	if s == "" {
		return 0
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(s, "0o"), 8, 9)
	if err != nil || n == 0 {
		b.errorf(name, "is %q: it must be an octal mode such as 0660", s)
		return 0
	}
	return fs.FileMode(n)
}

func (b *builder) boolean(name string) bool {
	v, err := strconv.ParseBool(b.text(name))
	if err != nil {
		b.errorf(name, "is %q: it must be true or false", b.text(name))
	}
	return v
}

// nextLabel matches the start of a second label within the value of the first.
var nextLabel = regexp.MustCompile(`[, ][\w./-]+=`)

func (b *builder) labels() map[string]string {
	labels := map[string]string{}
	for _, l := range b.settings["label"].values {
		k, v, ok := strings.Cut(l, "=")
		if !ok || k == "" {
			b.errorf("label", "is %q: it must be k=v", l)
			continue
		}
		if _, twice := labels[k]; twice {
			b.errorf("label", "sets %q twice", k)
		}
		if nextLabel.MatchString(v) {
			b.notef("label", "sets the one label %q to %.60q: to set several, repeat --label, or use commas in MIW_LABEL", k, v)
		}
		labels[k] = v
	}
	return labels
}

// secrets loads the credentials into c and reports whether it succeeded.
func (b *builder) secrets(c *node.Config) bool {
	errsBefore := b.errs.total
	if b.text("secret-file") != "" || b.text(cmdutil.SecretVariable) != "" {
		c.Secret = b.clusterSecret()
		return b.errs.total == errsBefore
	}
	ca, cert, key, shared := b.text("tls-ca"), b.text("tls-cert"), b.text("tls-key"), b.text("tls-shared-name")
	var err error
	switch {
	case ca == "" && cert == "" && key == "":
		if shared != "" {
			b.errorf("tls-shared-name", "needs --tls-ca, --tls-cert and --tls-key")
		}
	case ca == "" || cert == "" || key == "":
		b.errs.add(errors.New("--tls-ca, --tls-cert and --tls-key must be set together (miwnode cert creates the files); alternatively, use --secret-file"))
		b.invalid["tls-cert"] = true
	default:
		if c.TLS, err = transport.LoadSharedTLS(ca, cert, key, shared); err != nil {
			b.errs.add(fmt.Errorf("--tls-ca, --tls-cert, --tls-key: %w", err))
			b.invalid["tls-cert"] = true
		}
	}
	if file := b.text("gossip-key-file"); file != "" {
		if c.GossipKeys, err = transport.LoadGossipKeys(file); err != nil {
			b.errs.add(fmt.Errorf("--gossip-key-file: %w", err))
		}
	}
	return b.errs.total == errsBefore
}

// clusterSecret reads --secret-file or MIW_SECRET. Its errors never quote the secret.
func (b *builder) clusterSecret() (secret *transport.Secret) {
	file, value := b.text("secret-file"), b.text(cmdutil.SecretVariable)
	origin, err := cmdutil.SecretVariable, error(nil)
	switch {
	case file != "" && value != "":
		b.errorf("secret-file", "and %s are both set: remove one of them", cmdutil.SecretVariable)
	case file != "":
		origin = b.settings["secret-file"].origin
		secret, err = transport.LoadSecret(file)
	case fileExists(value): // a path would be an easily guessed secret
		err = errors.New("the value is a file name, but must be the secret itself: use MIW_SECRET_FILE")
	default:
		secret, err = transport.ParseSecret(value)
	}
	if err != nil {
		b.errs.add(fmt.Errorf("%s: %w", origin, err))
	}
	for _, name := range []string{"tls-ca", "tls-shared-name", "gossip-key-file"} {
		if b.text(name) != "" {
			b.errorf(name, "cannot be combined with a secret (%s), which replaces it: remove one of them", origin)
		}
	}
	return secret
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func (b *builder) singletons() []singleton {
	var all []singleton
	seen := map[string]bool{}
	for _, s := range b.settings["singleton"].values {
		key, line, ok := strings.Cut(s, "=")
		if !ok {
			b.errorf("singleton", "is %q: it must be key=CMD", s)
			continue
		}
		if err := cmdutil.CheckKey(key); err != nil {
			b.errorf("singleton", "is %.60q: %w", s, err)
			continue
		}
		argv, note, err := cmdutil.ParseCommand(line)
		switch {
		case err != nil:
			b.errorf("singleton", "%s: %w", key, err)
		case len(argv) == 0:
			b.errorf("singleton", "%s has no command: use %s='CMD ARG…'", key, key)
		case seen[key]:
			b.errorf("singleton", "sets the key %q twice", key)
		case note != "":
			b.notef("singleton", "%s: %s", key, note)
		}
		if strings.ContainsFunc(key, unicode.IsSpace) {
			b.notes.addf("key", "the key %q contains white space", key)
		}
		seen[key] = true
		all = append(all, singleton{key, argv})
	}
	return all
}

func (b *builder) logger(stderr io.Writer) *slog.Logger {
	var level slog.Level
	if err := level.UnmarshalText([]byte(b.text("log-level"))); err != nil {
		b.errorf("log-level", "is %q: it must be debug, info, warn or error", b.text("log-level"))
	}
	opts := &slog.HandlerOptions{Level: level}
	switch format := b.text("log-format"); format {
	case "json":
		return asynclog.Wrap(slog.New(slog.NewJSONHandler(stderr, opts)))
	case "text":
	default:
		b.errorf("log-format", "is %q: it must be text or json", format)
	}
	return asynclog.Wrap(slog.New(slog.NewTextHandler(stderr, opts)))
}

// healthAddr validates and returns --health-addr, or "" if it is off.
func (b *builder) healthAddr() string {
	addr := b.text("health-addr")
	if addr == "" || addr == "off" {
		return ""
	}
	host, healthPort, err := cmdutil.SplitHealthAddr(addr)
	if err != nil {
		b.errorf("health-addr", "%v", err)
		return ""
	}
	for _, other := range [][2]string{{"bind", cmp.Or(b.text("bind"), node.DefaultBind)}, {"api", b.text("api")}} {
		otherHost, _, _ := net.SplitHostPort(other[1])
		if port(other[1]) == healthPort && (host == otherHost || !isSpecificIP(host) || !isSpecificIP(otherHost)) {
			b.errorf("health-addr", "is %s: --%s (%s) uses that port, choose another", addr, other[0], other[1])
		}
	}
	return addr
}

func isSpecificIP(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && !ip.IsUnspecified()
}
