package node_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/transport"
)

// bulk returns an artifact of several chunks, the last of which is partial.
func bulk() string { return strings.Repeat("0123456789abcde\n", 100_000) }

// stores makes each node serve a new store.
func stores(t *testing.T, c *nodetest.Cluster) (all []*artifact.Store) {
	t.Helper()
	for i := range c.Len() {
		s, err := artifact.Open(filepath.Join(c.Dir(i), "artifacts"))
		if err != nil {
			t.Fatal(err)
		}
		c.Node(i).ServeArtifacts(s)
		all = append(all, s)
	}
	return all
}

func keep(t *testing.T, s *artifact.Store, content string) artifact.Digest {
	t.Helper()
	d, _, err := s.Put(strings.NewReader(content), artifact.MaxSize)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// corrupt stores different content under a digest.
func corrupt(t *testing.T, s *artifact.Store, d artifact.Digest, content string) {
	t.Helper()
	if err := os.WriteFile(s.Path(d), []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// wantIntact fails the test unless the store has an intact copy of the artifact.
func wantIntact(t *testing.T, s *artifact.Store, d artifact.Digest) {
	t.Helper()
	f, err := s.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	_ = f.Close()
}

// artifacts runs f on three nodes with stores, in a bubble. Node 0 fetches.
func artifacts(t *testing.T, f func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store)) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		c.WaitVoters(3)
		c.Until(nodetest.DefaultWait, "all know of all by gossip", func() bool {
			for i := range c.Len() {
				for _, m := range c.Node(i).Members() {
					if m.Gossip != "alive" {
						return false
					}
				}
			}
			return true
		})
		f(t, c, stores(t, c))
	})
}

// Any member that has the artifact sends it. A second call makes no request.
func TestArtifact_Fetch(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		d := keep(t, all[2], bulk())
		empty := keep(t, all[1], "")
		for _, d := range []artifact.Digest{d, empty} {
			if err := c.Node(0).FetchArtifact(c.Context(20*time.Second), d, all[0]); err != nil {
				t.Fatal(err)
			}
			wantIntact(t, all[0], d)
		}
		c.Isolate(0)
		if err := c.Node(0).FetchArtifact(c.Context(20*time.Second), d, all[0]); err != nil {
			t.Error(err)
		}
	})
}

// The error distinguishes "no member has it" from "a member could not be reached".
func TestArtifact_NotFound(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		d := artifact.Digest(sha256.Sum256([]byte("nobody has this")))
		fetch := func() error { return c.Node(0).FetchArtifact(c.Context(40*time.Second), d, all[0]) }
		err := fetch()
		if !errors.Is(err, artifact.ErrNotFound) || !strings.Contains(err.Error(), "on none of the other 2 nodes") {
			t.Errorf("error %v", err)
		}
		c.Node(1).ServeArtifacts(nil)
		if err := fetch(); !errors.Is(err, artifact.ErrNotFound) {
			t.Errorf("a node without a store: %v", err)
		}
		c.Crash(2)
		for range 2 { // before and after gossip notices the failure
			if err := fetch(); err == nil || errors.Is(err, artifact.ErrNotFound) {
				t.Errorf("a member is dead: %v", err)
			}
			c.Until(nodetest.DefaultWait, "node 0 knows of the death", func() bool {
				for _, m := range c.Node(0).Members() {
					if m.NodeID != c.Node(0).ID() && m.NodeID != c.Node(1).ID() && m.Gossip == "dead" {
						return true
					}
				}
				return false
			})
		}
	})
}

// A single node has no peer to fetch from.
func TestArtifact_Alone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		s := stores(t, c)[0]
		err := c.Node(0).FetchArtifact(c.Context(time.Second), artifact.Digest{1}, s)
		if !errors.Is(err, artifact.ErrNotFound) {
			t.Errorf("error %v, want ErrNotFound", err)
		}
	})
}

// partOf returns how many bytes of an artifact have arrived.
func partOf(s *artifact.Store, d artifact.Digest) int64 {
	st, err := os.Stat(s.Path(d) + ".part")
	if err != nil {
		return 0
	}
	return st.Size()
}

// A transfer whose sender dies or becomes unreachable resumes with another member.
func TestArtifact_PeerVanishes(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"crash", "cut"} {
		t.Run(how, func(t *testing.T) {
			artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
				c.Net.SetDefault(20*time.Millisecond, 0, 0) // so that a transfer takes a while
				text := bulk()
				d := keep(t, all[1], text)
				done := make(chan error, 1)
				go func() {
					done <- c.Node(0).FetchArtifact(c.Context(40*time.Second), d, all[0])
				}()
				c.Until(nodetest.DefaultWait, "half of it is there", func() bool { return partOf(all[0], d) > int64(len(text)/2) })
				if how == "crash" {
					c.Crash(1)
				} else {
					c.Cut(0, 1)
				}
				if err := <-done; err == nil || errors.Is(err, artifact.ErrNotFound) {
					t.Fatalf("error %v: the member may be back", err)
				}
				if got := partOf(all[0], d); got <= int64(len(text)/2) || got%(256<<10) != 0 {
					t.Fatalf("%d bytes are kept", got)
				}
				// The first half of the other copy is garbage, so the transfer must resume
				// after it.
				half := len(text) / 2
				corrupt(t, all[2], d, strings.Repeat("?", half)+text[half:])
				if err := c.Node(0).FetchArtifact(c.Context(40*time.Second), d, all[0]); err != nil {
					t.Fatal(err)
				}
				wantIntact(t, all[0], d)
			})
		})
	}
}

// If two members have the artifact, one may die during the transfer without failing the fetch.
func TestArtifact_OtherTakesOver(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		c.Net.SetDefault(20*time.Millisecond, 0, 0)
		d := keep(t, all[1], bulk())
		keep(t, all[2], bulk())
		done := make(chan error, 1)
		go func() { done <- c.Node(0).FetchArtifact(c.Context(40*time.Second), d, all[0]) }()
		c.Until(nodetest.DefaultWait, "some of it is there", func() bool { return partOf(all[0], d) > 0 })
		sender := 1
		if c.Net.LinkStats(c.Host(2), c.Host(0)).StreamBytes > c.Net.LinkStats(c.Host(1), c.Host(0)).StreamBytes {
			sender = 2
		}
		c.Crash(sender)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		wantIntact(t, all[0], d)
	})
}

// A damaged copy is detected wherever it is, and an intact copy is found if one exists.
func TestArtifact_Damaged(t *testing.T) {
	t.Parallel()
	text := bulk()
	other := "X" + text[1:]
	for _, c := range []struct {
		name        string
		part        string // partial data from an earlier call
		first, rest string // what the two others have; "" = nothing
		want        error
	}{
		{"one of two", "", other, text, nil},
		{"longer", "", other + "more", text, nil},
		{"shorter", "", text[:300_000], text, nil},
		{"an old part", other[:400_000], text, text, nil},
		{"an old part, too long", other + "more", text, "", nil},
		{"an old part of all", other, text, "", nil},
		{"both", "", other, text[:300_000], artifact.ErrMismatch},
		{"the only one", "", other, "", artifact.ErrMismatch},
		{"old partial data and no member has it", other, "", "", artifact.ErrNotFound},
	} {
		t.Run(c.name, func(t *testing.T) {
			artifacts(t, func(t *testing.T, cluster *nodetest.Cluster, all []*artifact.Store) {
				d := artifact.Digest(sha256.Sum256([]byte(text)))
				for i, content := range []string{c.first, c.rest} {
					if content != "" {
						corrupt(t, all[1+i], d, content)
					}
				}
				if err := os.WriteFile(all[0].Path(d)+".part", []byte(c.part), 0o600); err != nil {
					t.Fatal(err)
				}
				err := cluster.Node(0).FetchArtifact(cluster.Context(40*time.Second), d, all[0])
				if !errors.Is(err, c.want) {
					t.Fatalf("error %v, want %v", err, c.want)
				}
				if c.want == nil {
					wantIntact(t, all[0], d)
				} else if all[0].Has(d) {
					t.Error("it is there")
				}
			})
		})
	}
}

// Cancelling the context stops a transfer, and the error is the context's cause.
func TestArtifact_Cancelled(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		c.Net.SetDefault(20*time.Millisecond, 0, 0)
		d := keep(t, all[1], bulk())
		keep(t, all[2], bulk())
		ctx, cancel := context.WithCancelCause(t.Context())
		done := make(chan error, 1)
		go func() { done <- c.Node(0).FetchArtifact(ctx, d, all[0]) }()
		c.Until(nodetest.DefaultWait, "some of it is there", func() bool { return partOf(all[0], d) > 0 })
		enough := errors.New("enough")
		cancel(enough)
		if err := <-done; !errors.Is(err, enough) {
			t.Errorf("error %v, want the cause", err)
		}
	})
}

// All nodes fetch a few artifacts, with more concurrent fetches than there are slots.
func TestArtifact_Many(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		var digests []artifact.Digest
		for i := range 12 {
			digests = append(digests, keep(t, all[i%3], bulk()+strings.Repeat("x", i)))
		}
		done := make(chan error)
		for i := range 3 {
			for _, d := range append(digests, digests...) {
				go func() { done <- c.Node(i).FetchArtifact(c.Context(time.Minute), d, all[i]) }()
			}
		}
		for range 3 * 24 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		for _, s := range all {
			for _, d := range digests {
				wantIntact(t, s, d)
			}
		}
	})
}

// Only members of the cluster are served, and invalid requests are refused.
func TestArtifact_MembersOnly(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		n := c.Node(0)
		d := keep(t, all[0], bulk())
		member := transport.Identity{ClusterID: n.ClusterID(), NodeID: c.Node(1).ID()}
		for _, q := range []struct {
			name   string
			peer   transport.Identity
			sha256 []byte
			offset int64
			want   fsm.Code
		}{
			{"a member", member, d[:], 0, fsm.CodeDone},
			{"past the end", member, d[:], 1 << 40, fsm.CodeDone},
			{"of another cluster", transport.Identity{ClusterID: "other", NodeID: c.Node(1).ID()}, d[:], 0, fsm.CodeNotReady},
			{"of no cluster", transport.Identity{NodeID: c.Node(1).ID()}, d[:], 0, fsm.CodeNotReady},
			{"a stranger", transport.Identity{ClusterID: n.ClusterID(), NodeID: "stranger"}, d[:], 0, fsm.CodePermissionDenied},
			{"half a digest", member, d[:16], 0, fsm.CodeInvalidArgument},
			{"no digest", member, nil, 0, fsm.CodeInvalidArgument},
			{"before the beginning", member, d[:], -1, fsm.CodeInvalidArgument},
			{"not there", member, make([]byte, 32), 0, fsm.CodeNotFound},
		} {
			reply, err := n.ReadArtifactAs(t.Context(), q.peer, &nodepb.ReadArtifactRequest{Sha256: q.sha256, Offset: q.offset})
			if got := fsm.CodeOf(err); got != q.want {
				t.Errorf("%s: %v (%v), want %v", q.name, got, err, q.want)
			}
			if err == nil && reply.Size != 1_600_000 {
				t.Errorf("%s: size %d", q.name, reply.Size)
			}
		}
	})
}

// Replication completes once a majority of the voters that store artifacts have a copy.
func TestArtifact_Spread(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		spread := func(content string) (artifact.Digest, error) {
			d := keep(t, all[0], content)
			return d, c.Node(0).SpreadArtifact(c.Context(10*time.Second), d)
		}
		c.Isolate(2)
		d, err := spread(bulk())
		if err != nil {
			t.Fatalf("with two of three: %v", err)
		}
		wantIntact(t, all[1], d)

		c.Node(1).ServeArtifacts(nil)
		if _, err := spread("second"); !errors.Is(err, fsm.ErrNoQuorum) || !strings.Contains(err.Error(), "on 1 of 2 voters") {
			t.Errorf("one keeps none and one is away: %v, want ErrNoQuorum with 1 of 2", err)
		}
		c.Node(2).ServeArtifacts(nil)
		c.Rejoin(2)
		c.WaitReady()
		if _, err := spread("third"); err != nil {
			t.Errorf("no other voter stores artifacts: %v", err)
		}
	})
}

// A voter's existing copy counts only if it is intact, and is then kept as long as a new one.
func TestArtifact_SpreadAgain(t *testing.T) {
	t.Parallel()
	artifacts(t, func(t *testing.T, c *nodetest.Cluster, all []*artifact.Store) {
		c.Isolate(2)
		old, damaged := keep(t, all[0], "old"), keep(t, all[0], "damaged")
		corrupt(t, all[1], damaged, "other")
		if err := os.Chtimes(all[1].Path(keep(t, all[1], "old")), time.Time{}, time.Now().Add(-2*time.Hour)); err != nil {
			t.Fatal(err)
		}
		for _, d := range []artifact.Digest{old, damaged} {
			if err := c.Node(0).SpreadArtifact(c.Context(10*time.Second), d); err != nil {
				t.Fatal(err)
			}
		}
		if removed, err := all[1].Sweep(time.Now().Add(-time.Hour), func(artifact.Digest) bool { return false }); removed != 0 || err != nil {
			t.Errorf("%d swept (%v), want 0", removed, err)
		}
		wantIntact(t, all[1], damaged)
		c.Rejoin(2)
		c.WaitReady()
	})
}

// A warning is logged if too few voters store artifacts.
func TestArtifact_SpreadToFew(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1, Log: slog.New(slog.NewTextHandler(log, nil))})
		c.WaitReady()
		c.WaitVoters(3)
		d := keep(t, stores(t, c)[0], "code")
		c.Node(1).ServeArtifacts(nil)
		c.Node(2).ServeArtifacts(nil)
		if err := c.Node(0).SpreadArtifact(c.Context(10*time.Second), d); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // for the log
		if said, err := os.ReadFile(log.Name()); !strings.Contains(string(said), "copies=1 voters=3") {
			t.Errorf("the log (%v) has no warning of 1 copy for 3 voters:\n%s", err, said)
		}
	})
}
