package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
)

// Identity is who this node is: kept in the data folder but for the nonce and
// the instance ID, which are this process's.
type Identity struct {
	dir        *Dir
	ID         string // node ID
	Nonce      string // of this start
	InstanceID string // host:pid:uuid
	kernelBoot string // "" if the system has none
	Previous   IdentityRecord
	Fresh      bool   // first start of the folder
	Moved      string // what says that the folder is elsewhere than at its last start; "" = nothing

	mu     sync.Mutex
	Record IdentityRecord
}

// IdentityRecord is the file node.json.
type IdentityRecord struct {
	Format     int    `json:"format"`
	NodeID     string `json:"node_id"`
	Boot       uint64 `json:"boot"`
	ClusterID  string `json:"cluster_id,omitempty"`
	Promised   bool   `json:"promised,omitempty"` // there is a promise.json, or was
	KernelBoot string `json:"kernel_boot,omitempty"`
	Reattached bool   `json:"reattached,omitempty"` // see confirmLocation
	LockFileID
}

// OpenIdentity reads or makes the identity in the folder and raises the boot
// number, on disk before it is used. See checkLocation for moved.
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
		// A log without an identity is half a folder: guessing an ID could put a
		// vote of one node under the name of another.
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
			// A given ID may have lived before in a folder that is gone. Peers refuse
			// a boot that is not above those they have seen, so start where a
			// counter that began at one can't be.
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
		dir: d, ID: rec.NodeID, Nonce: RandomHex(16), kernelBoot: kernelBoot,
		InstanceID: newInstanceID(), Previous: rec, Fresh: !found,
	}
	rec.Format = Format
	rec.Boot++
	rec.KernelBoot = kernelBoot
	if rec.LockFileID, err = d.LockID(); err != nil {
		rec.LockFileID = LockFileID{} // a system that can't tell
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

func (id *Identity) Boot() uint64 {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.Boot
}

func (id *Identity) ClusterID() string {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.ClusterID
}

// Adopt binds the folder to a cluster, for ever.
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

// Promised tells whether a promise binds the node. Once it belongs to a cluster
// it promises itself to no other.
func (id *Identity) Promised() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.Promised && id.Record.ClusterID == ""
}

// SetPromised remembers that there is a promise.
func (id *Identity) SetPromised() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.Record.Promised {
		return nil
	}
	rec := id.Record
	rec.Promised = true
	if err := id.dir.Write(IdentityFile, rec); err != nil {
		return err
	}
	id.Record = rec
	return nil
}

func (id *Identity) Reattached() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.Record.Reattached
}

func (id *Identity) ClearReattached() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.Record.Reattached = false
	return id.dir.Write(IdentityFile, id.Record)
}

// RestoreLocation records the lock file and the kernel of the previous start again.
func (id *Identity) RestoreLocation() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	rec := id.Record
	rec.LockFileID, rec.KernelBoot = id.Previous.LockFileID, id.Previous.KernelBoot
	return id.dir.Write(IdentityFile, rec)
}

// SameHost tells whether the former boot ran under this very kernel on this
// very folder; why says what is missing.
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
	return fmt.Sprintf("%s:%d:%s", host, os.Getpid(), uuid.NewString())
}

func RandomHex(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails since Go 1.24
	return hex.EncodeToString(b)
}
