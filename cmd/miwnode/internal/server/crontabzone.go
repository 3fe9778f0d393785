package server

import (
	"os"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
)

// checkZone refuses entries without CRON_TZ on a host that is not in UTC. Cron would run them in the
// host's zone, but all nodes must agree on one.
func checkZone(entries []crontab.Entry, errorf crontab.Reporter) {
	i := slices.IndexFunc(entries, func(e crontab.Entry) bool {
		isInterval := strings.HasPrefix(strings.ToLower(e.Expression), "@every")
		return e.Zone == "" && !isInterval
	})
	if i >= 0 && !isUTC(time.Local) {
		errorf(entries[i].Line, "the entry has no time zone, and this host is not in UTC: put CRON_TZ=%s at the top of the file for the host's zone, "+
			"or CRON_TZ=UTC, which keeps the times of 0.7.0", hostZone())
	}
}

// isUTC reports whether a zone has no offset in either half of the year.
func isUTC(zone *time.Location) bool {
	_, now := time.Now().In(zone).Zone()
	_, later := time.Now().AddDate(0, 6, 0).In(zone).Zone()
	return now == 0 && later == 0
}

// hostZone returns the name of the local time zone, or "AREA/CITY" if the host does not record it.
func hostZone() string {
	name := time.Local.String() // the value of TZ, if that is set
	if name == "Local" {
		name = "/etc/localtime"
	}
	if target, err := os.Readlink(name); err == nil {
		name = target
	}
	if _, inDatabase, ok := strings.Cut(name, "zoneinfo/"); ok {
		name = inDatabase
	}
	// A container may have another zone mounted over the file of UTC.
	if _, err := time.LoadLocation(name); err != nil || strings.HasSuffix(name, "UTC") {
		return "AREA/CITY"
	}
	return name
}
