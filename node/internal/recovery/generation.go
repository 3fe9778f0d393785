package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// SupersededFile marks the data directory of a node that has seen a later generation.
const SupersededFile = "superseded.json"

// generation is a parsed cluster ID. Recover and Restore give the cluster the ID
// <origin>.<number>.<token floor>.<random>. The handshake of every release therefore keeps the
// generations apart, and either side can determine which one is later.
type generation struct {
	origin string // cluster ID at bootstrap
	number uint64
	floor  uint64 // 0 for the first generation
	random string
}

func parseGeneration(clusterID string) generation {
	if parts := strings.Split(clusterID, "."); len(parts) == 4 {
		number, err1 := strconv.ParseUint(parts[1], 10, 64)
		floor, err2 := strconv.ParseUint(parts[2], 10, 64)
		if err1 == nil && err2 == nil {
			return generation{parts[0], number, floor, parts[3]}
		}
	}
	return generation{origin: clusterID, number: 1}
}

func (g generation) clusterID() string {
	return fmt.Sprintf("%s.%d.%d.%s", g.origin, g.number, g.floor, g.random)
}

// Supersedes reports whether cluster a is a later generation of cluster b. The token
// floor decides, not the number: an old backup restored today has a low number.
func Supersedes(a, b string) bool {
	x, y := parseGeneration(a), parseGeneration(b)
	return x.origin == y.origin && cmp.Or(cmp.Compare(x.floor, y.floor), cmp.Compare(x.number, y.number), cmp.Compare(x.random, y.random)) > 0
}

// GivesWay reports whether a generation gives way to other, if that has a quorum. confirmed is the
// latest generation that is known not to be provisional.
func GivesWay(clusterID, confirmed, other string) bool {
	return Supersedes(clusterID, other) && !Supersedes(confirmed, other)
}

// Related reports whether two clusters are generations of one.
func Related(a, b string) bool { return parseGeneration(a).origin == parseGeneration(b).origin }

// Floor returns the number that all tokens of a generation exceed, or 0 for the first generation.
func Floor(clusterID string) uint64 { return parseGeneration(clusterID).floor }

// NextGeneration returns the cluster ID for a generation that begins with the state former, and whose
// tokens exceed lastToken.
func NextGeneration(former *fsm.View, lastToken uint64, now time.Time) string {
	return generation{
		origin: parseGeneration(former.Cluster().ID).origin, number: former.Cluster().Generation + 1,
		floor: max(lastToken+1, TokenFloor(now)), random: datadir.RandomHex(4),
	}.clusterID()
}

// WithoutSuperseded drops the peers whose generation another peer has replaced, or is about to give
// way to that of another peer. If there are peers with a cluster, at least one of them remains.
func WithoutSuperseded(peers []*nodepb.Peer) []*nodepb.Peer {
	drop := func(loses func(p, other *nodepb.Peer) bool) {
		peers = slices.DeleteFunc(slices.Clone(peers), func(p *nodepb.Peer) bool {
			return slices.ContainsFunc(peers, func(other *nodepb.Peer) bool { return loses(p, other) })
		})
	}
	drop(func(p, other *nodepb.Peer) bool {
		return !other.Provisional && Supersedes(other.ClusterId, p.ClusterId)
	})
	drop(func(p, other *nodepb.Peer) bool { return other.HasLeader && Supersedes(p.ClusterId, other.ClusterId) })
	return peers
}

// SupersededRecord is the content of SupersededFile.
type SupersededRecord struct {
	Format    int    `json:"format"`
	ClusterID string `json:"cluster_id"` // of the later generation
	NodeID    string `json:"node_id"`    // the node that runs it
	Addr      string `json:"addr"`
}

// Err returns the error with which a node refuses to use dir.
func (r SupersededRecord) Err(dir string) error {
	return &datadir.Error{Dir: dir, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf(
		"belongs to an old generation: the cluster was recovered or restored, and node %s at %s runs the new generation; "+
			"move this directory aside and start with an empty one and with that address in --join "+
			"(if the recovery was a mistake, stop the new generation and delete %s)",
		r.NodeID, r.Addr, SupersededFile)}
}

// CheckNotSuperseded refuses the data directory of an old generation.
func CheckNotSuperseded(d *datadir.Dir) error {
	var later SupersededRecord
	if found, err := d.Read(SupersededFile, &later); !found {
		return err
	}
	return later.Err(d.Root)
}

// TokenFloor returns the lower bound for the tokens of a new cluster or generation: the wall
// clock in microseconds, which no earlier cluster has counted up to. It is capped at the year
// 2112, which leaves room below 2^53.
func TokenFloor(now time.Time) uint64 { return uint64(min(max(now.UnixMicro(), 0), 1<<52)) }
