package harness

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Namespaces is a Network with one network namespace per node and one for the bridge between
// them. It does not change the host's own network.
type Namespaces struct {
	prefix  string
	nodes   []string
	filter  filter
	noShape error // why delay and loss are unavailable, or nil
}

var _ Network = (*Namespaces)(nil)

var namespacePrefixes atomic.Int64

// newNamespacePrefix returns a prefix that is unique on this machine. deadNamespaces parses it.
func newNamespacePrefix() string {
	return fmt.Sprintf("miw%d-%d", os.Getpid(), namespacePrefixes.Add(1))
}

// filter is the program that drops packets.
type filter struct {
	name                 string
	setUp                []string // commands to run in each node's namespace
	cut, mend            string   // %s is the sender's address
	needs, debianPackage string
}

var filters = []filter{
	{
		name: "nftables", needs: "nft", debianPackage: "nftables",
		setUp: []string{"nft add table inet miw; add set inet miw cut { type ipv4_addr; }; add chain inet miw in { type filter hook input priority 0; }; add rule inet miw in ip saddr @cut drop"},
		cut:   "nft add element inet miw cut { %s }", mend: "nft delete element inet miw cut { %s }",
	},
	{
		name: "iptables", needs: "iptables", debianPackage: "iptables",
		cut: "iptables -w -A INPUT -s %s -j DROP", mend: "iptables -w -D INPUT -s %s -j DROP",
	},
}

// NamespacesAvailable returns nil if this machine supports Namespaces, or else the reason.
func NamespacesAvailable() error {
	if runtime.GOOS != "linux" {
		return errors.New("network namespaces need Linux")
	}
	if os.Geteuid() != 0 {
		return errors.New("network namespaces need root")
	}
	if _, err := exec.LookPath("ip"); err != nil {
		return errors.New("network namespaces need the ip command (Debian: iproute2)")
	}
	probe := &Namespaces{prefix: newNamespacePrefix()}
	if err := command("ip", "netns", "add", probe.name("x")); err != nil {
		return err
	}
	defer func() { _ = command("ip", "netns", "del", probe.name("x")) }()
	return probe.chooseFilter("x")
}

// chooseFilter selects the first filter that works in a node's namespace.
func (n *Namespaces) chooseFilter(node string) error {
	errs := []error{errors.New("network namespaces need nftables or iptables to drop packets")}
	for _, f := range filters {
		if _, err := exec.LookPath(f.needs); err != nil {
			errs = append(errs, fmt.Errorf("command %s not found (Debian: %s)", f.needs, f.debianPackage))
			continue
		}
		err := n.within(node, slices.Concat(f.setUp, []string{fmt.Sprintf(f.cut, "192.0.2.1"), fmt.Sprintf(f.mend, "192.0.2.1")})...)
		if err == nil {
			n.filter = f
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func command(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// within runs commands in a node's namespace. Each is split at white space, without quoting.
func (n *Namespaces) within(node string, lines ...string) error {
	for _, line := range lines {
		if err := command("ip", append([]string{"netns", "exec", n.name(node)}, strings.Fields(line)...)...); err != nil {
			return err
		}
	}
	return nil
}

// NewNamespaces creates and connects the namespaces for the nodes.
func NewNamespaces(nodes []string) (*Namespaces, error) {
	n := &Namespaces{prefix: newNamespacePrefix(), nodes: nodes}
	if err := n.make(); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

func (n *Namespaces) make() error {
	bridge := n.name("br")
	steps := [][]string{{"ip", "netns", "add", bridge}, {"ip", "-n", bridge, "link", "add", "br0", "type", "bridge"}, {"ip", "-n", bridge, "link", "set", "br0", "up"}}
	for _, node := range n.nodes {
		ns := n.name(node)
		steps = append(steps,
			[]string{"ip", "netns", "add", ns},
			[]string{"ip", "-n", bridge, "link", "add", node, "type", "veth", "peer", "name", "eth0", "netns", ns},
			[]string{"ip", "-n", bridge, "link", "set", node, "master", "br0", "up"},
			[]string{"ip", "-n", ns, "addr", "add", n.ip(node) + "/24", "dev", "eth0"},
			[]string{"ip", "-n", ns, "link", "set", "eth0", "up"},
			[]string{"ip", "-n", ns, "link", "set", "lo", "up"},
		)
	}
	for _, s := range steps {
		if err := command(s[0], s[1:]...); err != nil {
			return err
		}
	}
	for _, node := range n.nodes {
		if err := n.chooseFilter(node); err != nil {
			return err
		}
	}
	for _, node := range n.nodes {
		if err := n.prepareShape(node); err != nil {
			n.noShape = err
			break
		}
	}
	return nil
}

// prepareShape creates an egress class on node for each peer, to which Shape attaches netem.
// Unclassified traffic is not affected.
func (n *Namespaces) prepareShape(node string) error {
	if _, err := exec.LookPath("tc"); err != nil {
		return errors.New("delay and loss need the tc command (Debian: iproute2)")
	}
	lines := []string{"tc qdisc add dev eth0 root handle 1: htb default 0"}
	for _, to := range n.nodes {
		if to != node {
			lines = append(lines,
				fmt.Sprintf("tc class add dev eth0 parent 1: classid %s htb rate 10gbit quantum 60000", n.class(to)),
				fmt.Sprintf("tc filter add dev eth0 protocol ip parent 1: prio 1 u32 match ip dst %s/32 flowid %s", n.ip(to), n.class(to)),
				fmt.Sprintf("tc qdisc add dev eth0 parent %s netem delay 1ms", n.class(to)),
				fmt.Sprintf("tc qdisc del dev eth0 parent %s", n.class(to)),
			)
		}
	}
	if err := n.within(node, lines...); err != nil {
		_ = n.within(node, "tc qdisc del dev eth0 root") // undo the partial setup
		text := err.Error()
		return fmt.Errorf("delay and loss in namespaces need the kernel's htb, u32 and netem (modprobe sch_netem); tc reported %q", text[strings.LastIndex(text, ": ")+2:])
	}
	return nil
}

func (n *Namespaces) class(node string) string { return "1:" + strconv.Itoa(10+n.number(node)) }

func (n *Namespaces) name(node string) string { return n.prefix + "-" + node }

// number returns a node's position, counting from 1.
func (n *Namespaces) number(node string) int {
	for i, o := range n.nodes {
		if o == node {
			return i + 1
		}
	}
	return 254
}

func (n *Namespaces) ip(node string) string { return fmt.Sprintf("10.77.0.%d", n.number(node)) }

// Name implements Network.
func (n *Namespaces) Name() string { return "namespaces" }

// Can implements Network.
func (n *Namespaces) Can(v Verb) error {
	switch v {
	case VerbShape:
		return n.noShape
	case VerbAddress:
		return errors.New("addresses cannot change in network namespaces")
	}
	return nil
}

func (n *Namespaces) address(node string) string { return n.ip(node) + ":7400" }

func (n *Namespaces) flags(node string) []string {
	return []string{"--bind", n.address(node), "--insecure"}
}

func (n *Namespaces) exec(node string) []string {
	return []string{"ip", "netns", "exec", n.name(node)}
}

// Cut implements Network.
func (n *Namespaces) Cut(from, to string) error {
	return n.within(to, fmt.Sprintf(n.filter.cut, n.ip(from)))
}

// Mend implements Network.
func (n *Namespaces) Mend(from, to string) error {
	return n.within(to, fmt.Sprintf(n.filter.mend, n.ip(from)))
}

// Shape implements Network.
func (n *Namespaces) Shape(from, to string, delay, jitter time.Duration, loss float64) error {
	// This fails if the link is not shaped yet.
	_ = n.within(from, fmt.Sprintf("tc qdisc del dev eth0 parent %s", n.class(to)))
	if delay == 0 && loss == 0 {
		return nil
	}
	return n.within(from, fmt.Sprintf("tc qdisc add dev eth0 parent %s netem delay %dus %dus loss %.2f%%", n.class(to), delay.Microseconds(), jitter.Microseconds(), 100*loss))
}

// Close implements Network.
func (n *Namespaces) Close() {
	for _, node := range append([]string{"br"}, n.nodes...) {
		_ = command("ip", "netns", "del", n.name(node)) // it may never have been created
	}
}
