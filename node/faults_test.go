package node_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

func wantTolerance(t *testing.T, c *nodetest.Cluster, want int) {
	t.Helper()
	for i := range c.Len() {
		if s := c.Node(i).Status(); s.Quorum.FailureTolerance() != want {
			t.Fatalf("node %d (%s) reports %+v, want a tolerance of %d", i, s.Role, s.Quorum, want)
		}
	}
}

func wantHealthy(t *testing.T, c *nodetest.Cluster, tolerance int) {
	t.Helper()
	wantTolerance(t, c, tolerance)
	for i := range c.Len() {
		if w := c.Node(i).Warnings(); len(w) > 0 {
			t.Errorf("node %d warns: %q", i, w)
		}
	}
}

func TestTolerance_VoterCannotWrite(t *testing.T) {
	t.Parallel()
	for cause, fault := range diskFaults {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newDiskCluster(t, 3)
				leader := c.WaitLeader()
				fault(c, (leader+1)%3)
				must(t, c.write(leader, time.Second))
				for range 4 { // also after the voter has lost its session
					time.Sleep(7 * time.Second)
					wantTolerance(t, c.Cluster, 0)
					wantText(t, c.Node((leader+2)%3).Warnings(), cause)
				}
				c.repair()
				time.Sleep(10 * time.Second)
				wantTolerance(t, c.Cluster, 1)
			})
		})
	}
}

// chainWithExpiry returns credentials in which the named certificate expires in 30 s. The CA file also
// has an unused CA, and an earlier certificate of the root, which always expire then.
func chainWithExpiry(t *testing.T, id, expires string) *transport.TLS {
	key := func(name string) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(fmt.Appendf(nil, "%32s", name)) }
	issue := func(name, issuer string, soon bool) []byte {
		cert := &x509.Certificate{
			Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IsCA: name != id, BasicConstraintsValid: true,
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		}
		if soon || name == expires {
			cert.NotAfter = time.Now().Add(30 * time.Second)
		}
		der, err := x509.CreateCertificate(rand.Reader, cert, &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}, key(name).Public(), key(issuer))
		must(t, err)
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	write := func(blocks ...[]byte) string {
		path := filepath.Join(t.TempDir(), "pem")
		must(t, os.WriteFile(path, slices.Concat(blocks...), 0o600))
		return path
	}
	der, err := x509.MarshalPKCS8PrivateKey(key(id))
	must(t, err)
	loaded, err := transport.LoadTLS(
		write(issue("unused", "unused", true), issue("root", "root", true), issue("root", "root", false)),
		write(issue(id, "intermediate", false), issue("intermediate", "root", false)),
		write(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	must(t, err)
	return loaded
}

func TestTolerance_CertificateExpires(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for expires, name := range map[string]string{"root": `CA certificate "root"`, "intermediate": `CA certificate "intermediate"`, "n0": "TLS certificate", "unused": ""} {
		t.Run(expires, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var logs [4]lines
				key := transport.NewGossipKey()
				c := nodetest.New(t, nodetest.Config{Voters: 3, Edit: func(i int, cfg *node.Config) {
					cfg.ID, cfg.Logger = fmt.Sprint("n", i), slog.New(slog.NewTextHandler(&logs[i], nil))
					cfg.TLS, cfg.GossipKey, cfg.Insecure = chainWithExpiry(t, cfg.ID, expires), key, false
				}})
				c.WaitReady()
				c.WaitReady(c.Add()) // a learner
				time.Sleep(10 * time.Second)
				wantTolerance(t, c, 1)
				before := c.Node(0).Warnings()
				time.Sleep(26 * time.Second)
				if name == "" {
					wantHealthy(t, c, 1)
					return
				}
				wantTolerance(t, c, 0)
				wantText(t, before, name+" is valid only until")
				wantText(t, c.Node(3).Warnings(), "voter n0 does not count toward the fault tolerance: the "+name+" expired")
				if a, b := logs[0].count("is valid only until"), logs[0].count("so new connections fail"); a != 1 || b != 1 {
					t.Errorf("logged %d warnings before the expiry and %d after, want one each", a, b)
				}
			})
		})
	}
}

// A node that is cut off hears of no faults, so it must claim no tolerance.
func TestTolerance_CutOffLearner(t *testing.T) {
	t.Parallel()
	for name, peers := range map[string]int{"from the leader": 1, "from all": 3} {
		bubble(t, name, nodetest.Config{Voters: 3}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			c.WaitReady(c.Add())
			time.Sleep(10 * time.Second)
			wantTolerance(t, c, 1)
			for i := range peers {
				c.Cut(3, (c.WaitLeader()+i)%3)
			}
			time.Sleep(15 * time.Second)
			if q := c.Node(3).Status().Quorum; q.FailureTolerance() != 0 {
				t.Errorf("the learner reports %+v", q)
			}
		})
	}
}

func TestTolerance_VoterDiverges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, victim := newCorrupting(t, 1)
		acquire(t, c, (victim+1)%3, "right")
		time.Sleep(10 * time.Second)
		wantTolerance(t, c, 0)
	})
}
