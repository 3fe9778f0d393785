package crontab

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/config/duration"
)

var (
	// assignment captures a name, which is bare or in either kind of quotes, and a value.
	assignment = lazyregexp.New(`^(?:([A-Za-z_][\w.-]*)|"([^"=]+)"|'([^'=]+)')[ \t]*=[ \t]*(.*)$`)

	expansion       = lazyregexp.New(`\$(\{\w+\}|[A-Z_]{2,}\b|\()|(^|:)~/`)
	trailingComment = lazyregexp.New(`[ \t]#`)
	trailingEntry   = lazyregexp.New(`^\S+[ \t]+(@[a-z]+|([\d*][\d*,/-]*[ \t]+){3}\S+[ \t]+\S+)[ \t]+\S`)
)

// OptionPrefix begins the names of the options that cron does not have.
const OptionPrefix = "MIW_CRON_"

// Each assignment copies the variables above it. These limits bound the time and the memory for that.
const (
	maxVariables = 1000
	maxCopies    = 2_000_000
)

// variable handles NAME=VALUE. The value is not expanded.
func (p *parser) variable(name, value string) {
	if strings.HasPrefix(value, `"`) || strings.HasPrefix(value, "'") {
		inner, after, closed := strings.Cut(value[1:], value[:1])
		if !closed || after != "" {
			p.errorf(p.line, "the value of %.60q must end with its closing quote: quote all of it or none, and put a comment on its own line", name)
			return
		}
		value = inner
	} else if trailingEntry().MatchString(value) {
		p.errorf(p.line, "the line sets %.60q and seems to continue with an entry: put the entry on its own line, or quote the value", name)
		return
	} else if trailingComment().MatchString(value) {
		p.notef(p.line, "the # and the text after it are part of the value of %.60q: put a comment on its own line, or quote the value", name)
	} else if expansion().MatchString(value) {
		p.notef(p.line, "as in cron, the value of %.60q is not expanded: write it out, or quote it if it is meant literally", name)
	}
	if err := p.setOption(name, value); err != nil {
		p.errorf(p.line, "%s is %.60q: %v", name, value, err)
		return
	}
	if strings.HasPrefix(name, OptionPrefix) && value != "" && len(p.entries) > 0 {
		p.unused = p.line
	}
	switch name {
	case "MIW_DUE", "MIW_KEY", "MIW_TOKEN", "MIW_ADDR", "MIW_RUN":
		p.errorf(p.line, "%s is set by the node for each run: remove the line", name)
	case "MLS_LEVEL", "CRON_WITHIN":
		p.errorf(p.line, "%s is not supported: remove the line", name)
	case "MAILTO":
		if value != "" {
			p.notef(p.line, "MAILTO has no effect: the output of commands goes to the node's log")
		}
	}
	if p.copied += len(p.env); p.copied > maxCopies {
		p.errorf(p.line, "the crontab has too many assignments for its %d variables: split it into several files", len(p.env))
		return
	}
	others := slices.DeleteFunc(slices.Clone(p.env), func(v string) bool { return strings.HasPrefix(v, name+"=") })
	if len(others) == maxVariables {
		p.errorf(p.line, "a crontab can set at most %d variables", maxVariables)
		return
	}
	p.env = append(others, name+"="+value)
}

// setOption applies a variable that configures the schedules of later entries, and ignores other
// variables. An empty value restores the default.
func (p *parser) setOption(name, value string) (err error) {
	o := p.options
	switch name {
	case "CRON_TZ":
		o.Zone = value
		_, err = schedule.Parse("@daily", value)
	case "RANDOM_DELAY":
		minutes, parseErr := strconv.ParseUint(cmp.Or(value, "0"), 10, 16)
		if parseErr != nil || minutes > 24*60 {
			return errors.New("it must be a number of minutes from 0 to 1440")
		}
		o.Jitter = time.Duration(minutes) * time.Minute
	case "MIW_CRON_MISSED":
		o.Missed, o.Window, err = parseMissed(value)
	case "MIW_CRON_TIMEOUT":
		o.Timeout, err = parseDuration(value)
	case "MIW_CRON_JITTER":
		o.Jitter, err = parseDuration(value)
	case "MIW_CRON_RETRY_LOST":
		o.RetryLost, err = parseCount(value)
	case "MIW_CRON_AT_MOST_ONCE":
		if o.AtMostOnce, err = strconv.ParseBool(cmp.Or(value, "false")); err != nil {
			return errors.New("it must be true or false")
		}
	case "MIW_CRON_RETRIES":
		o.Retries, err = parseCount(value)
	case "MIW_CRON_RETRY_DELAY":
		o.RetryDelay, err = parseDuration(value)
	default:
		if strings.HasPrefix(name, OptionPrefix) {
			return errors.New("there is no such option: use MIW_CRON_MISSED, MIW_CRON_TIMEOUT, MIW_CRON_JITTER, MIW_CRON_RETRIES, MIW_CRON_RETRY_DELAY, MIW_CRON_RETRY_LOST or MIW_CRON_AT_MOST_ONCE")
		}
	}
	if err == nil {
		p.options = o
	}
	return err
}

func parseMissed(value string) (_ schedule.Missed, window time.Duration, _ error) {
	switch policy, text, _ := strings.Cut(value, ":"); {
	case value == "" || value == "latest":
		return schedule.RunLatest, 0, nil
	case value == "skip":
		return schedule.Skip, 0, nil
	case policy == "all":
		if window, err := duration.Parse(text); err == nil && window >= time.Second {
			return schedule.RunAll, window, nil
		}
	}
	return 0, 0, errors.New("it must be latest, skip, or all with a window of at least 1s, such as all:24h")
}

func parseCount(value string) (int, error) {
	n, err := strconv.Atoi(cmp.Or(value, "0"))
	if err != nil || n < 0 {
		return 0, errors.New("it must be a non-negative integer")
	}
	return n, nil
}

func parseDuration(value string) (time.Duration, error) {
	d, err := duration.Parse(cmp.Or(value, "0s"))
	if err == nil && d < 0 {
		err = errors.New("it must not be negative")
	}
	return d, err
}
