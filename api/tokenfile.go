package api

import (
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/internal/config/credential"
)

// tokenFields names the field of ServerConfig that has each role's token file.
var tokenFields = map[role]string{roleAdmin: "TokenFile", roleRead: "ReadTokenFile", roleClient: "ClientTokenFile"}

// tokenFile returns the path of a role's token file, or "".
func (c ServerConfig) tokenFile(r role) string {
	return map[role]string{roleAdmin: c.TokenFile, roleRead: c.ReadTokenFile, roleClient: c.ClientTokenFile}[r]
}

func (c ServerConfig) hasTokenFile() bool {
	return c.TokenFile != "" || c.ReadTokenFile != "" || c.ClientTokenFile != ""
}

// loadTokens reads the token files into s, and returns those that changed it. The role of an
// invalid file keeps its tokens.
func (c ServerConfig) loadTokens(s *tokenSet) (changed []string, err error) {
	var errs []error
	lists := map[role][]string{}
	for _, r := range tokenRoles {
		path := c.tokenFile(r)
		if path == "" {
			continue
		}
		if tokens, err := credential.ReadTokens(path); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", tokenFields[r], err))
		} else {
			lists[r] = tokens
		}
	}
	roles, err := s.replace(lists, func(r role) string { return fmt.Sprintf("%s (%s)", tokenFields[r], c.tokenFile(r)) })
	for _, r := range roles {
		changed = append(changed, c.tokenFile(r))
	}
	return changed, errors.Join(append(errs, err)...)
}
