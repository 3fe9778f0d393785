package admin

import (
	"context"
	"fmt"
	"io"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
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
	if err := c.checkStream(resp, wire.BackupType); err != nil {
		return err
	}
	check := apiclient.NewBackupCheck()
	n, err := io.Copy(io.MultiWriter(w, check), resp.Body)
	if err == nil && check.Truncated() {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("backup from %s is incomplete after %d bytes: %w", c.Addr(), n, err)
	}
	return nil
}
