package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"strings"
)

// Backup writes a consistent backup of the cluster to w. Only ctx limits how long
// that takes. After an error, what was written is incomplete and must be discarded.
// A backup holds session secrets and worker code.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	resp, err := c.send(ctx, Request{Method: "GET", Path: "/v1/backup", Query: timeoutQuery(ctx)})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := c.checkStream(resp, backupType); err != nil {
		return err
	}
	check := &backupCheck{sum: sha256.New()}
	n, err := io.Copy(io.MultiWriter(w, check), resp.Body)
	if err == nil && check.truncated() {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("backup from %s is incomplete after %d bytes: %w", c.Addr(), n, err)
	}
	return nil
}

// backupMagic begins the backup of a *node.Node, which ends with the SHA-256 of all other bytes.
const backupMagic = "MIWBACKUP"

// backupCheck verifies the backup that is written to it. A proxy that speaks HTTP/1.0 to the node
// takes a broken connection for the end of the response.
type backupCheck struct {
	head, tail []byte
	sum        hash.Hash // of everything before tail
}

func (b *backupCheck) Write(p []byte) (int, error) {
	b.head = append(b.head, p[:min(len(p), len(backupMagic)-len(b.head))]...)
	b.tail = append(b.tail, p...)
	n := max(0, len(b.tail)-sha256.Size)
	b.sum.Write(b.tail[:n])
	b.tail = append(b.tail[:0], b.tail[n:]...)
	return len(p), nil
}

// truncated is false for another format, which another implementation of Node may have.
func (b *backupCheck) truncated() bool {
	return strings.HasPrefix(backupMagic, string(b.head)) && !bytes.Equal(b.tail, b.sum.Sum(nil))
}
