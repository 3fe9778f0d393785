package api

import (
	"net/http"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/dashboard"
)

// dashboardPaths are the patterns under which the dashboard is served. The path without its
// slash is listed because the mux's own redirect would lose a prefix that the host has stripped.
var dashboardPaths = []string{dashboard.Path, strings.TrimSuffix(dashboard.Path, "/")}

// serveDashboard serves the dashboard's files. They hold no cluster data and need no token.
func serveDashboard(w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout)) // not every ResponseWriter supports deadlines
	dashboard.Serve(w, r)
}
