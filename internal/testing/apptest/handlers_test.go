//go:build unix

package apptest

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode"
)

func TestInsecureAdminHandler_WarningNamesItsFix(t *testing.T) {
	app := newLocal(t, func(*miwnode.Config) {})
	defer start(t, app)()
	status := serve(app.InsecureAdminHandler(), "GET", "/v1/status", "", "").Body.String()
	if !strings.Contains(status, "InsecureAdminHandler has no token") || !strings.Contains(status, "MIW_API_TOKEN_FILE") || strings.Contains(status, "WithToken") {
		t.Errorf("got %s, want a warning that names the handler and the token file", status)
	}
}
