//go:build e2e

package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// autoRecover is MIW_AUTO_RECOVER in the Deployment and the Compose file.
const autoRecover = 60 * time.Second

// loss is a scenario in which the leader, and possibly other replicas, are killed and replaced.
type loss struct {
	replicas, expect, killed int
	staysListed              bool // the leader's address remains in DNS until the test removes it
}

// losses has the settings for one and two replicas in docs/ephemeral.md, besides the shipped ones.
var losses = map[string]loss{
	"two-of-three": {replicas: 3, expect: 3, killed: 2},
	"still-listed": {replicas: 3, expect: 3, killed: 2, staysListed: true},
	"one-of-two":   {replicas: 2, expect: 2, killed: 1},
	"only-voter":   {replicas: 2, expect: 1, killed: 1},
	"one-of-one":   {replicas: 1, expect: 1, killed: 1},
}

// orchestrator runs replicas of the README's program.
type orchestrator interface {
	// start returns the names of the replicas once they do their work.
	start(replicas, expect int) []string
	// cli runs miwnode in a replica.
	cli(replica, stdin, args string) (string, error)
	// keepListed makes the address of a replica outlast replace, until unlist is called.
	keepListed(replica string) (address string, unlist func())
	// replace kills the victims, and returns the names of all replicas once that many run again.
	replace(victims []string, replicas int) []string
	// dnsLag is how long DNS may go on giving a former answer.
	dnsLag() time.Duration
	restarted(replica string) bool
	history() history
}

type replicaStatus struct {
	Role         string
	Ready        bool
	NodeID       string `json:"node_id"`
	ClusterID    string `json:"cluster_id"`
	RecoveryWait string `json:"recovery_wait"`
	LastRecovery struct {
		NodeID            string    `json:"node_id"`
		LastLeaderContact time.Time `json:"last_leader_contact"`
	} `json:"last_recovery"`
}

func statusOf(t *testing.T, o orchestrator, replica string) (s replicaStatus) {
	t.Helper()
	out, err := o.cli(replica, "", "status -o json") // without a quorum, it prints the status and fails
	if json.Unmarshal([]byte(out), &s) != nil {
		t.Fatalf("the status of %s is %q: %v", replica, out, err)
	}
	return s
}

func (l loss) test(t *testing.T, o orchestrator) {
	replicas := o.start(l.replicas, l.expect)
	saved := time.Now()
	if _, err := o.cli(replicas[0], "42", "exec --key progress -- miwnode checkpoint set"); err != nil {
		t.Fatal(err)
	}
	awaitCheckpoint(t, o, replicas)
	await(t, "a leader", func() error {
		leader := slices.IndexFunc(replicas, func(name string) bool { return statusOf(t, o, name).Role == "leader" })
		if leader < 0 {
			return errors.New("no replica leads")
		}
		replicas[0], replicas[leader] = replicas[leader], replicas[0]
		return nil
	})
	victims, survivors := replicas[:l.killed], replicas[l.killed:]
	if l.staysListed {
		address, unlist := o.keepListed(victims[0])
		replicas = o.replace(victims, l.replicas)
		checkBlocked(t, o, survivors[0], address)
		unlist()
	} else {
		replicas = o.replace(victims, l.replicas)
	}
	replaced := time.Now()

	took := awaitHigherToken(t, o).Sub(replaced).Round(time.Second)
	t.Logf("%s: work resumed after %v", t.Name(), took)
	if limit := o.dnsLag() + autoRecover + 90*time.Second; took > limit {
		t.Errorf("work resumed after %v, want at most %v", took, limit)
	}
	for _, survivor := range survivors {
		awaitCheckpoint(t, o, replicas)
		want := statusOf(t, o, survivor)
		for _, name := range replicas {
			s := statusOf(t, o, name)
			contact := s.LastRecovery.LastLeaderContact
			if !s.Ready || s.ClusterID != want.ClusterID || s.LastRecovery.NodeID != want.NodeID || contact.Before(saved) || contact.After(replaced) {
				t.Errorf("%s has the status %+v, want a recovery from %s with a last contact between %v and %v", name, s, want.NodeID, saved, replaced)
			}
		}
	}
	for _, name := range replicas {
		if o.restarted(name) {
			t.Errorf("%s has restarted; the survivors are %v", name, survivors)
		}
	}
	o.history().checkExclusive(t)
}

func awaitCheckpoint(t *testing.T, o orchestrator, replicas []string) {
	t.Helper()
	for _, name := range replicas {
		poll(t, "the checkpoint on "+name, time.Second, 30*time.Second, func() error {
			if out, err := o.cli(name, "", "checkpoint get progress"); out != "42" {
				return fmt.Errorf("got %q, %v", out, err)
			}
			return nil
		})
	}
}

// checkBlocked checks that the survivor waits for an address for longer than a recovery takes.
func checkBlocked(t *testing.T, o orchestrator, survivor, address string) {
	t.Helper()
	end := time.Now().Add(o.dnsLag() + autoRecover + 30*time.Second)
	poll(t, "the survivor to name "+address, 10*time.Second, time.Until(end)+time.Second, func() error {
		s := statusOf(t, o, survivor)
		if s.LastRecovery.NodeID != "" {
			t.Fatalf("the cluster has recovered although %s is listed", address)
		}
		if time.Now().Before(end) || !strings.Contains(s.RecoveryWait, address+":") {
			return errors.New(s.RecoveryWait)
		}
		t.Log(s.RecoveryWait)
		return nil
	})
}

// awaitHigherToken returns when the singleton first ran with a higher token than any so far.
func awaitHigherToken(t *testing.T, o orchestrator) (started time.Time) {
	t.Helper()
	highest := uint64(slices.Max(o.history().mails()))
	poll(t, "the work to resume", 5*time.Second, 4*time.Minute, func() error {
		for _, r := range o.history().records("run started") {
			if r.Token > highest {
				started = r.Time
				return nil
			}
		}
		return fmt.Errorf("no run has a token above %d", highest)
	})
	return started
}
