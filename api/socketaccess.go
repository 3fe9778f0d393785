package api

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"

	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/platform/unixsock"
)

// Connecting takes write permission on a socket, and search permission on every directory
// above it.
const (
	ownerWrite, groupWrite, otherWrite fs.FileMode = 0o200, 0o020, 0o002
	groupSearch, otherSearch           fs.FileMode = 0o010, 0o001
)

// socketAccess is who may connect to a socket.
type socketAccess struct {
	mode fs.FileMode
	gid  int // -1: the group that a new file gets
}

// socketAccess resolves SocketMode and SocketGroup.
func (c ServerConfig) socketAccess() (a socketAccess, err error) {
	a = socketAccess{mode: c.SocketMode, gid: -1}
	switch {
	case a.mode == 0 && c.SocketGroup == "":
		a.mode = 0o600
		return a, nil
	case a.mode == 0:
		a.mode = 0o660
	}
	switch {
	case c.Socket == "":
		return a, errors.New("SocketGroup and SocketMode need a Socket")
	case runtime.GOOS == "windows":
		return a, errors.New("SocketGroup and SocketMode are not supported on Windows")
	case a.mode&^fs.ModePerm != 0 || a.mode&ownerWrite == 0:
		return a, fmt.Errorf("SocketMode is %04o: it must be at most 0777 and let the owner write, such as 0660", uint32(a.mode))
	case c.SocketGroup == "":
		return a, nil
	case a.mode&groupWrite == 0:
		return a, fmt.Errorf("SocketMode is %04o: the members of SocketGroup need write permission to connect, such as 0660", uint32(a.mode))
	}
	if a.gid, err = ownGroup(c.SocketGroup); err != nil {
		return a, fmt.Errorf("SocketGroup is %q: %w", c.SocketGroup, err)
	}
	return a, nil
}

// ownGroup resolves the name or number of a group to which this process may give its files.
func ownGroup(name string) (int, error) {
	if g, err := user.LookupGroup(name); err == nil {
		name = g.Gid
	}
	gid, err := strconv.Atoi(name)
	if err != nil || gid < 0 || int64(gid) >= 1<<32-1 {
		return 0, errors.New("there is no such group: create it, or give its number")
	}
	groups, _ := os.Getgroups() // without them, only the effective group is accepted
	if os.Geteuid() != 0 && gid != os.Getegid() && !slices.Contains(groups, gid) {
		return 0, errors.New("this process is not in that group: add the node's user to it, and log in again")
	}
	return gid, nil
}

// accessOf returns who may connect to an existing socket.
func accessOf(path string) (socketAccess, error) {
	info, err := os.Stat(path)
	if err != nil {
		return socketAccess{}, err
	}
	_, gid := unixsock.Owner(info)
	return socketAccess{info.Mode().Perm(), gid}, nil
}

// missingSearch returns the permissions that dir lacks to let through all who may connect.
func (a socketAccess) missingSearch(dir fs.FileInfo) fs.FileMode {
	switch _, gid := unixsock.Owner(dir); {
	case runtime.GOOS == "windows":
		return 0
	case a.mode&otherWrite != 0:
		return (groupSearch | otherSearch) &^ dir.Mode()
	case a.mode&groupWrite == 0:
		return 0
	case gid == a.gid:
		return groupSearch &^ dir.Mode()
	case dir.Mode()&otherSearch != 0:
		return 0
	}
	return groupSearch
}

// allowSearch lets all who may connect pass through dir, without listing it. It fails if
// that would expose anything else in dir.
//
// The permission outlasts the server, so that clients see a restart as an outage.
func (a socketAccess) allowSearch(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	missing := a.missingSearch(info)
	if missing == 0 {
		return nil
	}
	if err := checkPrivate(dir); err != nil {
		return err
	}
	if _, gid := unixsock.Owner(info); gid != a.gid && a.mode&otherWrite == 0 {
		if info.Mode()&0o060 != 0 {
			return fmt.Errorf("the directory (%s) is shared with another group than the socket: use that group, or run chmod g= %s", unixsock.DescribeAccess(info), dir)
		}
		if err := os.Chown(dir, -1, a.gid); err != nil {
			return fmt.Errorf("give the directory to the socket's group: %w", err)
		}
	}
	return os.Chmod(dir, info.Mode()|missing)
}

// checkPrivate returns an error if a file or directory in dir is open to other users.
func checkPrivate(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if info, err := os.Stat(path); err == nil && info.Mode()&fs.ModeSocket == 0 && info.Mode()&0o077 != 0 {
			return fmt.Errorf("sharing the socket would expose %s (mode %04o): run chmod go= %[1]s", path, info.Mode().Perm())
		}
	}
	return nil
}

// blockedAbove returns a directory above the socket at path that keeps out some who may
// connect, or "". It knows neither ACLs nor the other groups of those users.
func (a socketAccess) blockedAbove(path string) string {
	dir, _ := userpath.Abs(path)
	for dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
		if info, err := os.Stat(dir); err == nil && a.missingSearch(info) != 0 {
			return dir
		}
	}
	return ""
}

// warnAboutSocket reports a socket that is open to everyone, or that its group cannot reach.
func (s *Server) warnAboutSocket(h *handler) {
	if s.cfg.SocketMode&otherWrite != 0 {
		h.warnNoToken(fmt.Sprintf("the socket %s (mode %04o)", s.cfg.Socket, uint32(s.cfg.SocketMode)), "use --socket-group instead of --socket-mode")
	}
	if a, err := accessOf(s.cfg.Socket); err == nil {
		if dir := a.blockedAbove(s.cfg.Socket); dir != "" {
			s.log.Warn("a directory may keep other users from the socket: give them search permission (chmod a+x), or move the data directory", "dir", dir)
		}
	}
}
