package apiclient

import (
	"bytes"
	"crypto/sha256"
	"hash"
	"strings"
)

// backupMagic begins the backup of a *node.Node, which ends with the SHA-256 of all other bytes.
const backupMagic = "MIWBACKUP"

// BackupCheck verifies the backup that is written to it. A proxy that speaks HTTP/1.0 to the node
// takes a broken connection for the end of the response.
type BackupCheck struct {
	head, tail []byte
	sum        hash.Hash // of everything before tail
}

// NewBackupCheck returns a check for one backup.
func NewBackupCheck() *BackupCheck { return &BackupCheck{sum: sha256.New()} }

func (b *BackupCheck) Write(p []byte) (int, error) {
	b.head = append(b.head, p[:min(len(p), len(backupMagic)-len(b.head))]...)
	b.tail = append(b.tail, p...)
	n := max(0, len(b.tail)-sha256.Size)
	b.sum.Write(b.tail[:n])
	b.tail = append(b.tail[:0], b.tail[n:]...)
	return len(p), nil
}

// Truncated is false for another format, which another implementation of Node may have.
func (b *BackupCheck) Truncated() bool {
	return strings.HasPrefix(backupMagic, string(b.head)) && !bytes.Equal(b.tail, b.sum.Sum(nil))
}

// Complete reports whether a whole backup of a *node.Node was written.
func (b *BackupCheck) Complete() bool { return string(b.head) == backupMagic && !b.Truncated() }
