package settings

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/node"
)

// Validate adds the errors of c, whose defaults have been applied.
func (b *Builder) Validate(c service.Config) {
	bad := func(format string, args ...any) { b.AddFieldErrors(fmt.Errorf(format, args...)) }
	b.checkBlankFile(c.Node)
	bind := cmp.Or(c.Node.Bind, node.DefaultBind)
	if addr := c.HealthAddr; addr != "" {
		host, healthPort, err := SplitHealthAddr(addr)
		if err != nil {
			bad("HealthAddr %w", err)
		}
		for _, other := range [][2]string{{"Bind", bind}, {"Listen", c.API.Listen}} {
			if err == nil && collide(net.JoinHostPort(host, healthPort), other[1]) {
				bad("HealthAddr is %s: %s (%s) uses that port, choose another", addr, other[0], other[1])
			}
		}
	}
	c.Node.Insecure = c.Node.Insecure || b.unreadCreds // Apply has reported them
	b.AddFieldErrors(c.Node.Validate())
	apiErr := c.API.Validate()
	b.AddFieldErrors(apiErr)
	if collide(c.API.Listen, bind) {
		bad("Listen is %s: Bind (%s) uses that port, choose another", c.API.Listen, bind)
	}
	if b.embedded && apiErr == nil && c.ServesTCP() && !c.HasTokenFile() && !c.API.Insecure {
		bad("Listen is %q, where anyone who can connect controls the cluster: set TokenFile, or Insecure to serve it without a token", c.API.Listen)
	}
}

// Err returns the errors so far, joined.
func (b *Builder) Err() error {
	var errs []error
	for _, err := range b.Errs.List {
		if b.embedded && errdetail.ReasonOf(err) != errdetail.DataDir {
			err = WithoutFlags(err)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Warnings describes settings that are valid but probably unintended. c is the result of Apply.
func (s Values) Warnings(c service.Config) (all []string) {
	if expect := c.Node.BootstrapExpect; expect > 1 {
		if len(c.Node.Join) == 0 {
			all = append(all, fmt.Sprintf("--bootstrap-expect is %d without --join: this node cannot discover the others, so they must list it in their --join", expect))
		}
		if expect%2 == 0 && (expect > 2 || c.Node.AutoRecover == 0) { // a second replica can recover the state
			all = append(all, fmt.Sprintf("--bootstrap-expect is %d: an even number tolerates no more failures than %d", expect, expect-1))
		}
	}
	if c.Node.Secret != nil && c.API.TLSCert != "" {
		all = append(all, "with a secret, --tls-cert and --tls-key serve only the API")
	}
	for _, st := range All {
		all = append(all, s[st.Name].notes...)
	}
	return all
}

// fieldNames maps the fields of the node and API configurations to their settings.
var fieldNames = map[string]string{
	"DataDir": "data-dir", "BootstrapExpect": "bootstrap-expect", "BootstrapGrantDelay": "bootstrap-grant-delay", "Voters": "voters", "MinVoters": "min-voters", "Join": "join", "Zone": "zone", "Labels": "label",
	"Bind": "bind", "Advertise": "advertise", "ID": "id", "ServiceURL": "service-url", "ClusterName": "cluster-name", "Secret": "secret-file", "GossipKey": "gossip-key-file", "Insecure": "insecure",
	"SessionTTL": "session-ttl", "RenewInterval": "renew-interval", "Margin": "margin", "StopBudget": "stop-budget",
	"DrainTimeout": "drain-timeout", "KillTimeout": "kill-timeout", "RaftTimeout": "raft-timeout",
	"SocketGroup": "socket-group", "SocketMode": "socket-mode", "HealthAddr": "health-addr", "AutoRecover": "auto-recover", "QuorumWait": "quorum-wait", "Ephemeral": "ephemeral",
	"TokenFile": "api-token-file", "ReadTokenFile": "api-read-token-file", "ClientTokenFile": "api-client-token-file",
	"Listen": "api", "TLSCert": "tls-cert", "TLSKey": "tls-key", "TLS": "tls-cert",
}

var fieldName = lazyregexp.New(`\b[A-Z][A-Za-z]+\b`)

// AddFieldErrors records the errors in err, with field names replaced by setting names.
// The first field is the subject of an error and is named by the origin of its value. An
// error is dropped if its subject already has one.
func (b *Builder) AddFieldErrors(err error) {
	if err == nil {
		return
	}
	for _, e := range Flatten(err) {
		if errdetail.ReasonOf(e) == errdetail.DataDir {
			b.Errs.Add(e) // a word in its path must not be taken for a field name
			continue
		}
		subject, fromSettings := "", false
		text := fieldName().ReplaceAllStringFunc(e.Error(), func(word string) string {
			name, ok := fieldNames[word]
			if !ok {
				return word
			}
			fromSettings = fromSettings || b.applies(name)
			if subject == "" {
				subject = name
				if r := b.Values[name]; r.Origin != "default" {
					return r.Origin
				}
			}
			return "--" + name
		})
		if !fromSettings {
			// The mistake is in the embedding program's code.
			text = strings.Replace(e.Error(), "set Secret ", "set SecretFile ", 1)
		}
		if !b.invalid[subject] {
			b.Errs.Addf(subject, "%s", text)
		}
	}
}

// collide reports whether two listeners may need the same address.
func collide(a, b string) bool {
	hostA, portA, _ := net.SplitHostPort(a)
	hostB, portB, _ := net.SplitHostPort(b)
	return portA != "" && portA != "0" && portA == portB && (hostA == hostB || !isSpecificIP(hostA) || !isSpecificIP(hostB))
}

func isSpecificIP(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && !ip.IsUnspecified()
}

// SplitHealthAddr parses a --health-addr. The error text continues a sentence that
// starts with the name of the setting.
func SplitHealthAddr(addr string) (host, port string, err error) {
	host, port, err = net.SplitHostPort(addr)
	number, portErr := strconv.ParseUint(port, 10, 16)
	if err != nil || portErr != nil {
		return "", "", fmt.Errorf("is %q: it must be host:port or :port, such as :7481", addr)
	}
	return host, strconv.FormatUint(number, 10), nil
}
