package datadir

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
	"uuid"
)

// Identity identifies this node. Nonce and InstanceID belong to this process; Record is saved
// in the data directory.
type Identity struct {
	dir        *Dir
	ID         string // node ID
	Directory  string // see IdentityRecord
	Nonce      string // random for each start
	InstanceID string // host:pid:uuid
	// Previous is the record as it was before this start.
	Previous IdentityRecord
	Fresh    bool   // first start on this directory
	Moved    string // evidence that the directory has moved since the last start, or ""

	mu     sync.Mutex
	Record IdentityRecord
}

// IdentityRecord is the content of IdentityFile.
type IdentityRecord struct {
	Format     int    `json:"format"`
	NodeID     string `json:"node_id"`
	Boot       uint64 `json:"boot"`
	Directory  string `json:"directory,omitempty"` // random; distinguishes the directories that a node ID has had
	ClusterID  string `json:"cluster_id,omitempty"`
	Committed  bool   `json:"promised,omitempty"` // CommitmentFile exists or has existed
	KernelBoot string `json:"kernel_boot,omitempty"`
	Reattached bool   `json:"reattached,omitempty"` // see checkLocation, and health.Monitor.ConfirmLocation
	LockFileID
}

// OpenIdentity reads or creates the identity in d and increments the boot number, which is
// durable before it is used. An empty wantID accepts the stored ID or generates one. An empty
// kernelBoot is read from the system. moved accepts a directory that was moved or copied; see
// checkLocation.
func OpenIdentity(d *Dir, wantID, kernelBoot string, moved bool) (*Identity, error) {
	var rec IdentityRecord
	found, err := d.Read(IdentityFile, &rec)
	if err != nil {
		return nil, err
	}
	if found && rec.NodeID == "" {
		return nil, &Error{Dir: d.Root, Kind: ErrDamaged, Text: IdentityFile + " has no node ID"}
	}
	if !found {
		// A log without an identity means that files were lost. Guessing an ID could attribute
		// one node's vote to another.
		if _, err := os.Stat(d.Path(RaftFile)); err == nil {
			return nil, &Error{
				Dir: d.Root, Kind: ErrDamaged,
				Text: fmt.Sprintf("%s is missing but %s exists; restore the missing file, or start with an empty directory as a new node", IdentityFile, RaftFile),
			}
		}
		rec = IdentityRecord{NodeID: wantID}
		if rec.NodeID == "" {
			rec.NodeID = newNodeID()
		} else {
			// A configured ID may have been used with a directory that is now gone. Peers
			// reject a boot number that is not above those they have seen, so start at the
			// current time, which the earlier counter cannot have reached.
			rec.Boot = uint64(max(0, time.Now().UnixMilli()-1))
		}
	}
	if wantID != "" && wantID != rec.NodeID {
		return nil, &Error{
			Dir: d.Root, Kind: ErrOtherID,
			Text: fmt.Sprintf("belongs to node %s, not to %s; omit the ID or use another directory", rec.NodeID, wantID),
		}
	}
	if kernelBoot == "" {
		kernelBoot = readKernelBoot()
	}
	id := &Identity{
		dir: d, ID: rec.NodeID, Nonce: RandomHex(16),
		InstanceID: newInstanceID(), Previous: rec, Fresh: !found,
	}
	rec.Format = Format
	rec.Boot++
	rec.Directory = cmp.Or(rec.Directory, RandomHex(8))
	id.Directory = rec.Directory
	rec.KernelBoot = kernelBoot
	if rec.LockFileID, err = d.LockID(); err != nil {
		rec.LockFileID = LockFileID{} // not supported on this system
	}
	id.Record = rec
	if err := id.checkLocation(moved); err != nil {
		return nil, err
	}
	if err := d.Write(IdentityFile, id.Record); err != nil {
		return nil, &Error{Dir: d.Root, Kind: err, Text: err.Error()}
	}
	return id, nil
}

// Boot returns the boot number, which increases with every start.
func (id *Identity) Boot() uint64 {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.Boot
}

// ClusterID returns the ID of the node's cluster, or "" before Adopt.
func (id *Identity) ClusterID() string {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.ClusterID
}

// Adopt permanently binds the directory to a cluster. It fails if the directory belongs to
// another one.
func (id *Identity) Adopt(clusterID string) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	rec := id.Record
	if rec.ClusterID != "" && rec.ClusterID != clusterID {
		return &Error{
			Dir: id.dir.Root, Kind: ErrOtherCluster,
			Text: fmt.Sprintf("belongs to cluster %s, not to %s", rec.ClusterID, clusterID),
		}
	}
	return id.setCluster(clusterID)
}

// EnterGeneration binds the directory to a later generation of its cluster.
func (id *Identity) EnterGeneration(clusterID string) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.setCluster(clusterID)
}

func (id *Identity) setCluster(clusterID string) error {
	rec := id.Record
	if rec.ClusterID == clusterID {
		return nil
	}
	rec.ClusterID = clusterID
	if err := id.dir.Write(IdentityFile, rec); err != nil {
		return fmt.Errorf("%w: %w", ErrStorage, err)
	}
	id.Record = rec
	return nil
}

// Committed reports whether the node is bound by a bootstrap commitment (CommitmentFile). That no
// longer matters once the node belongs to a cluster, because it then commits to no other.
func (id *Identity) Committed() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.Committed && id.Record.ClusterID == ""
}

// SetCommitted durably records that the node has made a bootstrap commitment.
func (id *Identity) SetCommitted() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.Record.Committed {
		return nil
	}
	rec := id.Record
	rec.Committed = true
	if err := id.dir.Write(IdentityFile, rec); err != nil {
		return err
	}
	id.Record = rec
	return nil
}

// Reattached reports whether the directory was accepted as a reattached volume and may still
// turn out to be a clone.
func (id *Identity) Reattached() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.Reattached
}

// ClearReattached durably records that the directory is confirmed as the original.
func (id *Identity) ClearReattached() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.Record.Reattached = false
	return id.dir.Write(IdentityFile, id.Record)
}

// RestoreLocation writes back the lock file identity and kernel boot ID of the previous start,
// so that a copy is detected again at its next start.
func (id *Identity) RestoreLocation() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	rec := id.Record
	rec.LockFileID, rec.KernelBoot = id.Previous.LockFileID, id.Previous.KernelBoot
	return id.dir.Write(IdentityFile, rec)
}

// SameHost reports whether the previous start used this same directory during the same kernel
// boot. If not, why gives the reason.
func (id *Identity) SameHost() (ok bool, why string) {
	id.mu.Lock()
	now := id.Record
	id.mu.Unlock()
	switch before := id.Previous; {
	case id.Fresh:
		return false, "first start on this data directory"
	case before.KernelBoot == "" || now.KernelBoot == "":
		return false, "no kernel boot ID"
	case before.KernelBoot != now.KernelBoot:
		return false, "the machine was rebooted"
	case before.Inode == 0 || now.Inode == 0:
		return false, "the file system reports no inode numbers"
	case before.Reattached || now.Reattached:
		return false, "the volume was reattached under another device number"
	case id.Moved != "":
		return false, "the data directory was moved or restored"
	}
	return true, ""
}

func readKernelBoot() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

func newNodeID() string { return "node-" + RandomHex(6) }

func newInstanceID() string {
	host, err := os.Hostname()
	if err != nil || host == "" {
		host = "localhost"
	}
	return fmt.Sprintf("%s:%d:%s", host, os.Getpid(), uuid.New().String())
}

// RandomHex returns n random bytes in hexadecimal.
func RandomHex(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails since Go 1.24
	return hex.EncodeToString(b)
}
