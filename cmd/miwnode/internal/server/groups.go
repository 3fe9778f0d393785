package server

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/miwnode/miwnode/internal/app/service"
)

// groupService keeps the node in the groups of the --group files. It is not safe for
// concurrent use.
type groupService struct {
	service *service.Service
	cfg     startConfig
	running map[string]*groupMember
}

func newGroupService(svc *service.Service, cfg startConfig) (*groupService, error) {
	s := &groupService{service: svc, cfg: cfg, running: map[string]*groupMember{}}
	_, err := s.update(cfg.groups)
	return s, err
}

// newMembers validates the groups and returns a member, not yet running, for each name.
func (s *groupService) newMembers(files []groupFile) (map[string]*groupMember, error) {
	members := map[string]*groupMember{}
	for _, f := range files {
		if members[f.name] != nil {
			return nil, fmt.Errorf("%s: another file defines the group %q too", f.path, f.name)
		}
		m, err := newGroupMember(s.service, f, s.cfg)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.path, err)
		}
		members[f.name] = m
	}
	return members, nil
}

// update makes the node run exactly the given groups, and describes what has changed. If a
// group is invalid, nothing changes. It does not wait for commands to start or stop.
func (s *groupService) update(files []groupFile) (changes []string, err error) {
	members, err := s.newMembers(files)
	if err != nil {
		return nil, err
	}
	if s.service.ShuttingDown() {
		return nil, service.ErrShuttingDown
	}
	for name, g := range s.running {
		if next := members[name]; next != nil {
			if err := g.checkNewCommands(next); err != nil {
				return nil, err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.running)) {
		if members[name] == nil {
			s.service.Leave(name)
			delete(s.running, name)
			changes = append(changes, "group "+name+" removed")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		g, running := s.running[name]
		if !running {
			s.running[name] = members[name]
			s.service.Join(name, members[name].coordinator)
			changes = append(changes, "group "+name+" added")
			continue
		}
		change, updateErr := g.update(members[name])
		if err = errors.Join(err, updateErr); change != "" {
			changes = append(changes, "group "+name+": "+change)
		}
	}
	return changes, err
}
