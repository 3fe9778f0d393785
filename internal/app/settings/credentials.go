package settings

import (
	"errors"
	"fmt"
	"os"

	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// secrets loads the credentials into c and reports whether it succeeded.
func (b *Builder) secrets(c *node.Config) bool {
	errsBefore := b.Errs.Total
	if b.text("secret-file") != "" || b.text(SecretVariable) != "" {
		c.Secret = b.clusterSecret()
		return b.Errs.Total == errsBefore
	}
	ca, cert, key, shared := b.text("tls-ca"), b.text("tls-cert"), b.text("tls-key"), b.text("tls-shared-name")
	var err error
	switch {
	case ca == "" && cert == "" && key == "":
		if shared != "" {
			b.Errorf("tls-shared-name", "needs --tls-ca, --tls-cert and --tls-key")
		}
	case ca == "" || cert == "" || key == "":
		b.Errs.Add(errors.New("--tls-ca, --tls-cert and --tls-key must be set together (miwnode cert creates the files); alternatively, use --secret-file"))
		b.invalid["tls-cert"] = true
	default:
		if c.TLS, err = transport.LoadSharedTLS(ca, cert, key, shared); err != nil {
			b.Errs.Add(fmt.Errorf("--tls-ca, --tls-cert, --tls-key: %w", err))
			b.invalid["tls-cert"] = true
		}
	}
	if file := b.text("gossip-key-file"); file != "" {
		if c.GossipKeys, err = transport.LoadGossipKeys(file); err != nil {
			b.Errs.Add(fmt.Errorf("--gossip-key-file: %w", err))
		}
	}
	return b.Errs.Total == errsBefore
}

// clusterSecret reads --secret-file or MIW_SECRET. Its errors never quote the secret.
func (b *Builder) clusterSecret() (secret *transport.Secret) {
	file, value := b.text("secret-file"), b.text(SecretVariable)
	origin, err := SecretVariable, error(nil)
	switch {
	case file != "" && value != "":
		b.Errorf("secret-file", "and %s are both set: remove one of them", SecretVariable)
	case file != "":
		origin = b.Values["secret-file"].Origin
		secret, err = transport.LoadSecret(file)
	case fileExists(value): // a path would be an easily guessed secret
		err = errors.New("the value is a file name, but must be the secret itself: use MIW_SECRET_FILE")
	default:
		secret, err = transport.ParseSecret(value)
	}
	if err != nil {
		b.Errs.Add(fmt.Errorf("%s: %w", origin, err))
	}
	for _, name := range []string{"tls-ca", "tls-shared-name", "gossip-key-file"} {
		if b.text(name) != "" {
			b.Errorf(name, "cannot be combined with a secret (%s), which replaces it: remove one of them", origin)
		}
	}
	return secret
}

// LoadSecretFile reads the secret file that an embedding program has named. After an error it returns nil.
func (b *Builder) LoadSecretFile(path string) *transport.Secret {
	secret, err := transport.LoadSecret(path)
	if err != nil {
		b.Errs.Add(fmt.Errorf("SecretFile: %w", err))
		b.unreadCreds = true
	}
	return secret
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
