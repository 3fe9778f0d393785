package fsm

import (
	"fmt"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// The message of a refusal is replicated state: results are cached for deduplication, written to
// snapshots and hashed. Every replica must therefore produce the same bytes, whichever binary it
// runs. The code states each message in its current wording, and this file keeps the wording that
// a cluster below stateversion.Wording stores instead.

// newRefusal returns an Error whose message is prefix followed by the formatted text, in both
// wordings.
//
// Do not use %q for text that a user chooses. Its output depends on the Unicode tables of the Go
// release that built the binary.
func newRefusal(code Code, prefix, format string, args ...any) *Error {
	e := &Error{Code: code, Message: prefix + fmt.Sprintf(format, args...)}
	if former, reworded := formerFormats[format]; reworded {
		e.formerMessage = prefix + fmt.Sprintf(former, args...)
	}
	return e
}

// messageAt returns the message that a cluster at the given state version stores for e.
func (e *Error) messageAt(version uint32) string {
	if version < stateversion.Wording && e.formerMessage != "" {
		return e.formerMessage
	}
	return e.Message
}

// formerFormats maps the current format of a reworded refusal to the former one.
var formerFormats = func() map[string]string {
	formats := make(map[string]string, len(rewordings))
	for _, r := range rewordings {
		formats[r.current] = r.former
	}
	return formats
}()

// rewordings lists the formats that changed in stateversion.Wording. Both formats of a row receive the
// same arguments. The rows are frozen.
var rewordings = []struct{ former, current string }{
	// Sessions and instances.
	{"the session is not live: open a new one", "the session has ended or does not exist; open a new one"},
	{"another session has this ID", "another session already has this ID"},
	{"the instance %s is live in another session", "instance %s is in use by another session; close that session or wait for it to expire"},
	{"%d sessions are open, no more are taken", "the limit on sessions has been reached (%d are open); close unused sessions"},
	{"boot %d of node %s has a session already, this is boot %d", "boot %d of node %s already has a session, so the earlier boot %d cannot open one"},
	{"boot %d of node %s has another live session", "boot %d of node %s already has a session"},
	{"no live instance %s", "instance %s has ended or does not exist"},
	{"the instance %s drains and takes nothing new", "instance %s is draining and accepts no new leases"},
	{"the instance %s is cordoned and takes nothing new", "instance %s is cordoned and accepts no new leases"},
	{"the instance %s drains or is cordoned", "instance %s is draining or cordoned; choose another instance"},
	{"the mark was set anew at revision %d", "the mark was set again at revision %d, so it has not expired"},

	// Leases and checkpoints.
	{"%d leases are held, no more are granted", "the limit on leases has been reached (%d are held); release unused leases"},
	{"%d waiters are queued, no more are taken", "the limit on waiters has been reached (%d are queued); retry later"},
	{"%d waiters are queued for the key, no more are taken", "the limit on waiters for this key has been reached (%d are queued); retry later"},
	{"the key is barred after its holder was lost", "the key is barred until its lock delay ends, because its holder was lost"},
	{"the key admits no further holder now; %s is %s", "the key has reached its limit of holders; %s is %s"},
	{"the lease is revoked", "the lease is revoked and cannot be transferred"},
	{"the lease is %v", "the lease is %v, not revoked"},
	{"the instance %s doesn't wait for the key", "instance %s is not waiting for the key; choose an instance that is"},
	{"token %d is not the present one, %d", "token %d is stale; the current token is %d"},
	{"nobody holds the key: token %d was released or lost before", "nobody holds the key; the lease with token %d was already released or lost"},
	{"token %d is not a grant of this session", "the lease with token %d is not held by this session"},

	// Groups.
	{"no group %s", `group "%s" does not exist`},
	{"no group %s: put it first", `group "%s" does not exist; create it before joining it`},
	{"there are %d groups, no more are taken", "the limit on groups has been reached (%d exist); delete unused groups"},
	{"the group has members (%d): have them leave it first", "the group still has members (%d); they must leave before it can be deleted"},
	{"the catalogs have %d bytes, no more are taken", "the limit on the size of all workload lists has been reached (%d bytes are in use); shrink or delete groups"},
	{"no whole catalog has the hash %s: put it first", "catalog %s is missing or incomplete; send all its parts first"},
	{"the session has no instance: open one that has", `only an instance can join a group; open the session with "instance": true`},
	{"the group has %d members, no more are taken", "the limit on members has been reached (the group has %d)"},
	{"members declare %d keys one by one, no more are taken: declare all, or a catalog", "the limit on workload keys that members list has been reached (%d are listed); declare all workloads instead"},
	{"the group doesn't want %[2]s", `group "%s" has no workload "%s"`},
	{"the group has %d pinned or paused workloads, no more are taken", "the limit of %d pinned or paused workloads has been reached; unpin or resume some"},
	{"the instance %s is no member of the group", "instance %s is not a member of the group"},
	{"the instance %s doesn't declare %s", `instance %s does not declare workload "%s"; choose an instance that does`},
	{"%s is paused", `workload "%s" is paused; resume it first`},
	{"%s is pinned to the instance %s", `workload "%s" is pinned to instance %s; unpin it first`},
	{"the lease is revoked: wait until it is free", "the workload's lease is revoked; retry when it has been freed"},
	{"token %d is not that of the group's planner", "token %d does not hold the group's planner lease"},
	{"the instance %s can't plan for the group: it is no member with a planner", "instance %s cannot plan for the group, because it is not a member that has a planner"},
	{"the plan is for the inputs %d, but they are at %d: plan anew", "the plan is for version %d of the group's inputs, but the current version is %d; plan again"},
	{"the instance %s is not the successor", "the workload is not being moved to instance %s"},

	// Jobs and schedules.
	{"token %d is not that of a present grant of %s", `token %d does not hold the lease "%s"`},
	{"%d jobs run under this grant, no more are taken", "the limit on running jobs under one lease has been reached (%d are running); finish one first"},
	{"%d jobs are running, no more are taken", "the limit on job records has been reached, and too few of the %d records can be evicted; finish running jobs"},
	{"there is no schedule %s", `schedule "%s" does not exist`},
	{"the holder of %s is about to give it up", "the holder of %s has been asked to give up the lease"},
	{"no trigger from %d is pending", "no manual run that was triggered at %d is pending"},

	// Workers.
	{"no worker %s", "worker %s does not exist"},
	{"there is a worker %s", "worker %s already exists"},
	{"there are %d workers, no more are taken", "the limit of %d workers has been reached; delete unused workers"},
	{"the workers have %d bytes, no more are taken", "the limit on the size of all worker records has been reached (%d bytes are in use); delete unused workers"},
	{"the worker is at etag %d, not %d: it was changed meanwhile, read it again", "the worker has changed: its etag is %d, not %d; read it again"},
	{"the load of the worker failed: reload it, so that it can start", "the worker failed to load; reload it before starting it"},
	{"the worker is loading already", "the worker is already loading; wait for the load to finish"},
	{"token %d is not that of who may load the worker", "token %d does not hold the lease for loading the worker"},
	{"the worker is not loading, it is %v", "the worker is not loading; its state is %v"},
	{"the attempt %d is over, the present one is %d", "load attempt %d has been superseded by attempt %d"},
	{"is %q, but the worker is to have %s", "is %q, but the worker requires %s"},
	{"token %d is not that of who runs the worker", "token %d does not belong to the worker's current run"},
	{"the worker is not to run, it is %v", "the worker is not running; its state is %v"},
	{"what ran was loaded by attempt %d, and has been replaced by that of attempt %d", "the run used the code from load attempt %d, which attempt %d has replaced"},

	// The cluster and deduplication.
	{"the cluster has no ID yet", "the cluster has not been initialized yet"},
	{"the cluster has the ID %s", "the cluster is already initialized, with the ID %s"},
	{"the cluster is at state version %d already", "the cluster is already at state version %d"},
	{"the cluster is at state version %d, the command needs %d", "the cluster is at state version %d, but the command needs %d: upgrade every node first"},
	{"decided in term %d, but this is term %d", "the leader of term %d made this decision, but the current term is %d"},
	{"boot %d of node %s is a closed boot", "the command is from boot %d of node %s, which has since restarted"},
	{"command %d was answered before and its answer is forgotten", "command %d is a duplicate whose result is no longer cached"},
	{"%d answers of this boot are remembered, no more are: raise the low-water mark", "the limit of %d unacknowledged results for this node has been reached; retry later"},
	{"the acquire was answered before and what it got is gone", "this acquire already succeeded, and its grant or its place in the queue has ended"},
	{"%d idempotency keys are kept for %v, no more are taken", "the limit on idempotency keys has been reached (%d are stored, each for %v); retry later"},

	// Invalid fields. The name of the field precedes the text.
	{"must be set where a command has a sequence number", "is required if a command has a sequence number"},
	{"must be set where boot, nonce or restart_proved is", "is required if boot, nonce or restart_proved is set"},
	{"is for sessions of clients only", "is allowed only in a client's session"},
	{"are %d, at most 2", "has %d entries, at most 2 are allowed"},
	{"are %d, at most %d are allowed", "has %d entries, at most %d are allowed"},
	{"are %d, a group has at most %d", "has %d entries, but a group can have at most %d"},
	{"and term are for clearing", "and term are allowed only when a mark is cleared"},
	{"is for setting", "is allowed only when a mark is set"},
	{"and term go together", "and term must be set together"},
	{"must be above 0 and uncertainty not below", "must be above 0, and uncertainty must not be negative"},
	{"must not be miw: keys below miw/ are the product's own", `must not be "miw", because keys that begin with "miw/" are reserved`},
	{"is %d of %d, must be one of 1 to %d", "is %d of %d; it must be below the number of parts, which must be 1 to %d"},
	{"have %d bytes, a part has at most %d", "have %d bytes, but one part of a catalog can have at most %d"},
	{"have the key %q twice", "list the key %q twice"},
	{"must be sorted by key, each key once", "must be sorted by key and have no duplicate keys"},
	{"must be sorted, each once: %q", "must be sorted and have no duplicates, but %q is out of order or repeated"},
	{"must be sorted over all parts, each key once: %q", "must be sorted across all parts and have no duplicates, but %q is out of order or repeated"},
	{"is %s, but its parts have %s", "is %s, but the hash of the parts is %s"},
	{"must be one of a catalog, keys, all and runtimes", "must have exactly one of catalog, keys, all and runtimes"},
	{"is %v, must be finite and not below 0", "is %v, must be finite and not negative"},
	{"is %d, must not be below 0", "is %d, must not be negative"},
	{"have %d bytes together, at most %d are allowed: declare all, or a catalog", "have %d bytes together, at most %d are allowed: declare all workloads instead"},
	{"of %q names an instance or a reason that the plan doesn't list", "of %q refers to an instance or a reason that is not in the plan"},
	{"must not be lost: only the end of a lease says so", `must not be "lost", which only the cluster records, when a lease ends during a run`},
	{"must be set to start a run: without a lease nothing would close it", "is required to start a run, so that the end of the lease can close the run"},
	{"must be set where lease_key is", "is required if lease_key is set"},
	{"is for records without a token", "is allowed only if token is not set"},
	{"is for another source", "is allowed only together with a new source"},
	{"is not that of the source", "differs from the digest in source"},
	{"and size are for what was loaded", "and size are allowed only if the load succeeded"},
	{"and message are for failures", "and message are allowed only for a failure"},
	{"must be w and 26 characters of base32 in lower case", `must be "w" followed by 26 lower-case base32 characters`},
	{"must be of the characters a to z, 0 to 9, _ and -", "may contain only a to z, 0 to 9, _ and -"},
	{"have %d bytes and more together, at most %d are allowed", "have at least %d bytes together, at most %d are allowed"},
	{"must be names of runtimes, or func:<name>: %q", "must be runtime names or func:<name>, but one is %q"},
	{"must not be %s: the workers are its workloads", `must not be "%s", which is reserved for workers; choose another name`},
	{"must not be %s: it is there for the workers", `must not be "%s", which is reserved for workers and cannot be deleted`},
	{"are for the group %s, which is joined with nothing else", `are required to join the group "%s", and are not allowed in any other group`},
}
