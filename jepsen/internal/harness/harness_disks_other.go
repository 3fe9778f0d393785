//go:build !linux

package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Disks holds the data directories of a cluster.
type Disks struct{}

// NewDisks creates the nodes' data directories in the cluster's directory.
func NewDisks(dir string, nodes []string) (*Disks, error) {
	for _, n := range nodes {
		if err := os.MkdirAll(filepath.Join(dir, n), 0o700); err != nil {
			return nil, fmt.Errorf("create data directory: %w", err)
		}
	}
	return &Disks{}, nil
}

var errNoDisks = errors.New("filling a disk needs Linux")

// Kind describes the disks for a report.
func (d *Disks) Kind() string { return "temporary directory" }

// Fill is supported only on Linux.
func (d *Disks) Fill(string) error { return errNoDisks }

// Free is supported only on Linux.
func (d *Disks) Free(string) error { return errNoDisks }

func (d *Disks) reapplyLimit(string) error { return nil }

// Close does nothing.
func (d *Disks) Close() {}

func unmount(string) {}

func (d *Disks) failWrites(node string) error { return d.Fill(node) }
