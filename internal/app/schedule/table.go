package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// Table is a set of schedules that share a function and options, and are replaced together. The
// schedule of an entry is called NAME/KEY. A Table is safe for concurrent use.
type Table struct {
	s        *Scheduler
	template Definition
	prefix   string            // NAME/
	slots    *slots            // nil without a limit
	labels   map[string]string // of every entry

	entries map[string]*compiled                // by key; guarded by s.mu
	refused atomic.Pointer[[]attention.Finding] // nil before the first Set
	loaded  atomic.Bool                         // see Loaded
}

// NewTable adds a table without entries. It must be called before Run. The template has the
// table's name and no expression. The caller ensures that no other schedule's name begins with NAME/.
func (s *Scheduler) NewTable(template Definition) (*Table, error) {
	if strings.Contains(template.Name, "/") || len(template.Name) > fsm.MaxGroupNameBytes {
		return nil, fmt.Errorf("the name must have at most %d bytes and no slash", fsm.MaxGroupNameBytes)
	}
	template.Expression = "@daily" // the options must be valid even while there are no entries
	entry, limit := template, template.MaxConcurrent
	entry.MaxConcurrent = 0
	err := entry.Validate()
	switch {
	case limit < 0:
		err = errors.Join(err, fmt.Errorf("MaxConcurrent is %d: it must be positive, or 0 for no limit", limit))
	case limit > 0 && template.Missed == Skip:
		err = errors.Join(err, errors.New("MaxConcurrent cannot be combined with SkipMissed, because a move would skip every entry that waits: choose another policy for missed times"))
	}
	if err != nil {
		return nil, err
	}
	t := &Table{s: s, template: template, prefix: template.Name + "/", labels: template.labels(), entries: map[string]*compiled{}}
	if limit > 0 {
		t.slots = &slots{limit: limit}
	}
	s.tables = append(s.tables, t)
	return t, nil
}

// Set replaces the entries, which map keys to expressions. It applies the valid ones, and returns
// the errors of the others, joined in key order. Those keep their previous expression, if any.
func (t *Table) Set(entries map[string]string) error {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	room := fsm.MaxWorkloads - len(t.s.definitions()) + len(t.entries)
	changes, removed := map[string]*compiled{}, len(t.entries)
	var edited []string
	for key, entry := range entries {
		old := t.entries[key]
		if old != nil {
			removed--
		}
		if old == nil || old.entry != entry {
			edited = append(edited, key)
		}
	}
	for key, old := range t.entries {
		if len(changes) == removed {
			break
		}
		if _, kept := entries[key]; !kept {
			changes[old.Name] = nil
			delete(t.entries, key)
		}
	}
	slices.Sort(edited)
	var errs []error
	var refused []attention.Finding
	for _, key := range edited {
		name, old := t.prefix+key, t.entries[key]
		c, err := t.compile(key, entries[key])
		switch {
		case err != nil && old != nil:
			err = fmt.Errorf("%w; the previous expression still applies", err)
		case err != nil:
		case old == nil && len(t.entries) >= room: // a new entry must not displace one that runs
			err = fmt.Errorf("the limit of %d schedules has been reached: remove others", fsm.MaxWorkloads)
		default:
			t.entries[key], changes[name] = c, c
			continue
		}
		errs = append(errs, fmt.Errorf("schedule %.*q: %w", fsm.MaxKeyBytes, name, err))
		if len(refused) < attention.MaxReported {
			leaseKey := fsm.Clip(fsm.WorkloadKey(fsm.SchedulesGroup, name), fsm.MaxKeyBytes)
			refused = append(refused, attention.Finding{Kind: attention.Refused, Key: leaseKey, Detail: fsm.Clip(err.Error(), fsm.MaxDetailBytes)})
		}
	}
	t.s.apply(changes)
	if len(errs) == 0 || len(t.entries) > 0 {
		t.loaded.Store(true)
	}
	logged := t.refused.Swap(&refused)
	if i := slices.IndexFunc(refused, func(f attention.Finding) bool { return logged == nil || !slices.Contains(*logged, f) }); i >= 0 {
		t.s.log.Warn("schedules were refused; see miwnode status", "key", refused[i].Key, "error", refused[i].Detail, "count", len(errs))
	}
	return errors.Join(errs...)
}

// Loaded reports whether Set has been called, other than with only invalid entries.
func (t *Table) Loaded() bool { return t.loaded.Load() }

// compile returns the schedule of an entry, whose expression may follow CRON_TZ=ZONE or TZ=ZONE.
func (t *Table) compile(key, entry string) (*compiled, error) {
	d := t.template
	d.Name, d.Expression = t.prefix+key, entry
	if strings.TrimSpace(key) == "" || fsm.Check(&fsm.TriggerSchedule{Name: d.Name}, fsm.Version) != nil {
		return nil, fmt.Errorf("the key must be one line of 1 to %d bytes of UTF-8", fsm.MaxWorkloadKeyBytes-len(t.prefix))
	}
	if words := strings.Fields(entry); len(words) > 0 {
		if zone, ok := strings.CutPrefix(strings.TrimPrefix(words[0], "CRON_"), "TZ="); ok {
			d.Zone, d.Expression = cmp.Or(zone, d.Zone), strings.Join(words[1:], " ")
		}
	}
	if strings.Contains(d.Expression, "TZ=") {
		return nil, fmt.Errorf("invalid cron expression %q: give the time zone once, in front, as in CRON_TZ=Europe/Berlin 0 6 * * *", entry)
	}
	expr, err := Parse(d.Expression, d.Zone)
	if err != nil {
		return nil, err
	}
	return &compiled{Definition: d, expr: expr, entry: entry, slots: t.slots, workloadLabels: t.labels}, nil
}

// findings is the attention.Source of the table. It reports the refused entries, and entries that
// have stopped because the replicas that replaced their owners have not called Set.
func (t *Table) findings(f attention.Facts) []attention.Finding {
	if refused := t.refused.Load(); refused != nil {
		return *refused
	}
	if g, ok := f.View.Group(fsm.SchedulesGroup); ok {
		for w := range g.Workloads(t.prefix) {
			if strings.HasPrefix(w.Key, t.prefix) {
				return nil
			}
			break
		}
	}
	key := fsm.WorkloadKey(fsm.SchedulesGroup, t.prefix)
	for range f.View.Jobs(key, "") {
		return []attention.Finding{f.Unowned(key, "no replica declares any of these schedules; the program must call Schedules.Set after every start")}
	}
	return nil
}
