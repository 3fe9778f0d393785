//go:build unix

package datadir

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"
)

func TestAccessError(t *testing.T) {
	d := &Dir{Root: "d"}
	for errno, advice := range map[syscall.Errno]string{
		syscall.EACCES: "node's user", syscall.EPERM: "node's user", syscall.EIO: "check the disk", syscall.ESTALE: "its mount", syscall.ENOLCK: "its mount",
		syscall.EMFILE: "limit on open files", syscall.ENOMEM: "limit on memory", syscall.EROFS: "writable", syscall.ENOSPC: "free space",
	} {
		for _, cause := range []error{fmt.Errorf("page 3: %w", errno), fmt.Errorf("file resize error: %v", errno)} {
			if err := d.AccessError(cause); !errors.Is(err, ErrStorage) || !errors.Is(err, errno) || !strings.Contains(err.Error(), advice) {
				t.Errorf("%v: got %v, want %q", cause, err, advice)
			}
		}
	}
	for _, cause := range []error{nil, io.ErrUnexpectedEOF, syscall.ENOENT, syscall.EISDIR} {
		if err := d.AccessError(cause); err != nil {
			t.Errorf("%v: got %v", cause, err)
		}
	}
}
