package fsm

import (
	"math"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Limits of groups and jobs.
const (
	MaxGroups       = 1_000
	MaxWorkloads    = 10_000    // per group and per catalog
	MaxMembers      = 10_000    // per group
	maxMemberKeys   = 1_000_000 // individually declared keys and runtimes, over all members
	maxCatalogBytes = 16 << 20
	maxIdleCatalogs = 16        // catalogs that no group or member refers to
	maxAllCatalogs  = 512 << 20 // total bytes of all catalogs, below state version 10
	maxCatalogParts = 64
	maxPartBytes    = MaxCommandBytes - 64<<10 // leaves room for the enclosing snapshot record

	MaxGroupNameBytes   = 128
	MaxWorkloadKeyBytes = MaxKeyBytes - MaxGroupNameBytes - 1
	MaxFailureBytes     = 512
	MaxStuckBytes       = 16 << 10
	maxPlanInstances    = 10_000
	maxPlanReasons      = 1_000

	maxJobs         = 20_000
	MaxJobRuns      = 32 // runs kept per job
	maxOpenRuns     = 32 // per grant
	MaxOutcomeBytes = 64
	MaxDetailBytes  = 512
	maxRetryDelay   = 366 * 24 * time.Hour
)

func checkGroupOp(op Op) error {
	switch op := op.(type) {
	case *PutCatalog:
		return checkPutCatalog(op)
	case *PatchCatalog:
		return checkPatchCatalog(op)
	case *PutGroup:
		return first(checkGroupName(op.Group), checkSettings(op.Settings), checkOptionalHash(op.CatalogHash), checkAuthor(op.By, ""))
	case *JoinGroup:
		return checkJoinGroup(op)
	case *LeaveGroup:
		return first(checkGroupName(op.Group), checkID("session_id", op.SessionId))
	case *PlanGroup:
		return checkPlanGroup(op)
	case *MoveWorkload:
		return first(checkGroupName(op.Group), checkWorkloadKey(op.Workload), checkID("to_instance", op.ToInstance), checkAuthor(op.By, op.Reason))
	case *SetPin:
		return first(checkGroupName(op.Group), checkWorkloadKey(op.Workload), checkText("instance_id", op.InstanceId, 0, MaxIDBytes), checkAuthor(op.By, op.Reason),
			checkMark(op.InstanceId != "", op.ExpiresInMs, op.MarkedRevision, op.Term))
	case *SetPause:
		return first(checkGroupName(op.Group), checkWorkloadKey(op.Workload), checkAuthor(op.By, op.Reason),
			checkMark(op.Paused, op.ExpiresInMs, op.MarkedRevision, op.Term))
	case *Prepared:
		return first(checkGroupName(op.Group), checkWorkloadKey(op.Workload), checkNonZero("token", op.Token), checkID("session_id", op.SessionId),
			checkText("message", op.Message, 0, MaxFailureBytes))
	case *ForgetFailure:
		return first(checkGroupName(op.Group), checkWorkloadKey(op.Workload), checkNonZero("token", op.Token), checkID("session_id", op.SessionId))
	case *ReportLoads:
		return checkReportLoads(op)
	case *ForgetLoads:
		return checkGroupName(op.Group)
	case *ResumeSuspects:
		return first(checkNonZero("term", op.Term), checkNonZero("revision", op.Revision))
	case *RecordJob:
		return checkRecordJob(op)
	case *RecordOverlap:
		if op.CertainNs <= 0 || op.UncertaintyNs < 0 {
			return invalid("certain", "must be above 0, and uncertainty must not be negative")
		}
		return first(checkKey(op.Key), checkNonZero("token_a", op.TokenA), checkNonZero("token_b", op.TokenB), checkNonZero("term", op.Term),
			checkText("instance_a", op.InstanceA, 0, MaxIDBytes), checkText("instance_b", op.InstanceB, 0, MaxIDBytes))
	case *RecordStuck:
		return first(checkKey(op.Key), checkNonZero("token", op.Token), checkID("session_id", op.SessionId), checkLines("detail", op.Detail, MaxStuckBytes))
	case *RecordSleep:
		return checkRecordSleep(op)
	case *RecordRuns:
		return checkRecordRuns(op)
	case *DeleteGroup:
		return first(checkGroupName(op.Group), checkAuthor(op.By, ""))
	case *DefineSchedule:
		return checkDefineSchedule(op)
	case *ClaimSchedule:
		return checkClaimSchedule(op)
	case *DeleteSchedule:
		return first(checkScheduleName(op.Name), checkAuthor(op.By, ""))
	case *TriggerSchedule:
		return checkTriggerSchedule(op)
	}
	return checkWorkerOp(op)
}

// checkGroupName rejects slashes, so that the lease keys of two groups cannot collide, and the
// name miw, which prefixes miwnode's own keys.
func checkGroupName(s string) error {
	if err := checkText("group", s, 1, MaxGroupNameBytes); err != nil {
		return err
	}
	switch {
	case strings.TrimSpace(s) == "":
		return invalid("group", "must not be blank")
	case strings.Contains(s, "/"):
		return invalid("group", "must not contain a slash")
	case s == "miw":
		return invalid("group", `must not be "miw", because keys that begin with "miw/" are reserved`)
	}
	return nil
}

func checkWorkloadKey(s string) error {
	if err := checkText("workload", s, 1, MaxWorkloadKeyBytes); err != nil {
		return err
	}
	if strings.TrimSpace(s) == "" {
		return invalid("workload", "must not be blank")
	}
	return nil
}

func checkCatalogHash(s string) error {
	if len(s) != 64 || strings.Trim(s, "0123456789abcdef") != "" {
		return invalid("catalog_hash", "must be 64 hexadecimal digits")
	}
	return nil
}

func checkOptionalHash(s string) error {
	if s == "" {
		return nil
	}
	return checkCatalogHash(s)
}

func checkSettings(s *GroupSettings) error {
	switch s.GetAssigner() {
	case "", AssignSticky, AssignBalanced, AssignPrimary, AssignCustom:
	default:
		return invalid("assigner", "is unknown, must be %s, %s, %s or %s", AssignSticky, AssignBalanced, AssignPrimary, AssignCustom)
	}
	switch s.GetRebalance() {
	case "", RebalanceImmediate, RebalanceGraceful:
	default:
		return invalid("rebalance", "is unknown, must be %s or %s", RebalanceImmediate, RebalanceGraceful)
	}
	if s.GetMaxMoves() > MaxWorkloads {
		return invalid("max_moves", "is %d, at most %d are allowed", s.GetMaxMoves(), MaxWorkloads)
	}
	return nil
}

func checkPutCatalog(op *PutCatalog) error {
	if err := checkCatalogHash(op.Hash); err != nil {
		return err
	}
	if op.Parts == 0 || op.Parts > maxCatalogParts || op.Part >= op.Parts {
		return invalid("part", "is %d of %d; it must be below the number of parts, which must be 1 to %d", op.Part, op.Parts, maxCatalogParts)
	}
	if len(op.Workloads) > MaxWorkloads {
		return tooManyWorkloads(len(op.Workloads))
	}
	if n := partSize(op.Workloads); n > maxPartBytes {
		return invalid("workloads", "have %d bytes, but one part of a catalog can have at most %d", n, maxPartBytes)
	}
	return checkSpecs(op.Workloads)
}

func checkPatchCatalog(op *PatchCatalog) error {
	if len(op.Workloads) > MaxWorkloads {
		return tooManyWorkloads(len(op.Workloads))
	}
	if err := first(checkCatalogHash(op.Hash), checkCatalogHash(op.BaseHash), checkWorkloadKeys(op.Removed), checkSpecs(op.Workloads)); err != nil {
		return err
	}
	if n := patchSize(op); n > maxPartBytes {
		return invalid("workloads", "have %d bytes together, at most %d are allowed", n, maxPartBytes)
	}
	for _, w := range op.Workloads {
		if _, removed := slices.BinarySearch(op.Removed, w.Key); removed {
			return invalid("workloads", "list the key %q twice", w.Key)
		}
	}
	return nil
}

// checkWorkloadKeys checks a list of keys, which must be sorted.
func checkWorkloadKeys(keys []string) error {
	if len(keys) > MaxWorkloads {
		return tooManyWorkloads(len(keys))
	}
	for i, k := range keys {
		if err := checkWorkloadKey(k); err != nil {
			return err
		}
		if i > 0 && keys[i-1] >= k {
			return invalid("workloads", "must be sorted and have no duplicates, but %q is out of order or repeated", k)
		}
	}
	return nil
}

// checkSpecs checks workloads, which must be sorted by key.
func checkSpecs(specs []*WorkloadSpec) error {
	for i, w := range specs {
		if err := checkSpec(w); err != nil {
			return err
		}
		if i == 0 {
			continue
		}
		switch strings.Compare(specs[i-1].GetKey(), w.GetKey()) {
		case 0:
			return invalid("workloads", "list the key %q twice", w.GetKey())
		case 1:
			return invalid("workloads", "must be sorted by key")
		}
	}
	return nil
}

func checkSpec(w *WorkloadSpec) error {
	if err := checkWorkloadKey(w.GetKey()); err != nil {
		return err
	}
	if x := w.GetWeight(); w.GetDisplayName() == "" && len(w.GetLabels()) == 0 && x > 0 && !math.IsInf(x, 0) {
		return nil // without building the names of the fields
	}
	name := "workload " + w.GetKey()
	if err := checkText(name+": display_name", w.GetDisplayName(), 0, MaxNameBytes); err != nil {
		return err
	}
	if x := w.GetWeight(); !(x > 0) || math.IsInf(x, 0) {
		return invalid(name+": weight", "is %v, must be above 0 and finite", x)
	}
	return checkLabels(name+": ", w.GetLabels())
}

func checkLabels(prefix string, labels []*fsmpb.Label) error {
	if len(labels) > MaxLabels {
		return invalid(prefix+"labels", "has %d entries, at most %d are allowed", len(labels), MaxLabels)
	}
	for i, l := range labels {
		if err := checkText(prefix+"label key", l.GetKey(), 1, MaxLabelKeyBytes); err != nil {
			return err
		}
		if err := checkText(prefix+"label "+l.GetKey(), l.GetValue(), 0, MaxLabelValueBytes); err != nil {
			return err
		}
		if i > 0 && labels[i-1].GetKey() >= l.GetKey() {
			return invalid(prefix+"labels", "must be sorted by key and have no duplicate keys")
		}
	}
	return nil
}

func checkJoinGroup(op *JoinGroup) error {
	declared := 0
	for _, set := range []bool{op.CatalogHash != "", len(op.Keys) > 0, op.All, len(op.Runtimes) > 0} {
		if set {
			declared++
		}
	}
	if declared != 1 {
		return invalid("declaration", "must have exactly one of catalog, keys, all and runtimes")
	}
	if x := op.Capacity; !(x >= 0) || math.IsInf(x, 0) {
		return invalid("capacity", "is %v, must be finite and not negative", x)
	}
	if err := checkWorkloadKeys(op.Keys); err != nil {
		return err
	}
	if size := keysSize(op.Keys); size > maxPartBytes {
		return invalid("workloads", "have %d bytes together, at most %d are allowed: declare all workloads instead", size, maxPartBytes)
	}
	return first(checkGroupName(op.Group), checkID("session_id", op.SessionId), checkOptionalHash(op.CatalogHash), checkRuntimes(op.Runtimes), checkSettings(op.Settings))
}

func checkPlanGroup(op *PlanGroup) error {
	if err := first(checkGroupName(op.Group), checkNonZero("inputs", op.Inputs), checkNonZero("planner_token", op.PlannerToken)); err != nil {
		return err
	}
	if len(op.Instances) > maxPlanInstances || len(op.Assignments) > MaxWorkloads || len(op.Reasons) > maxPlanReasons {
		return invalid("plan", "has %d instances, %d assignments and %d reasons, at most %d, %d and %d are allowed",
			len(op.Instances), len(op.Assignments), len(op.Reasons), maxPlanInstances, MaxWorkloads, maxPlanReasons)
	}
	for _, i := range op.Instances {
		if err := checkID("instance_id", i); err != nil {
			return err
		}
	}
	for _, r := range op.Reasons {
		if err := checkText("reason", r, 0, MaxReasonBytes); err != nil {
			return err
		}
	}
	for _, a := range op.Assignments {
		if err := checkWorkloadKey(a.GetWorkload()); err != nil {
			return err
		}
		if int(a.GetInstance()) >= len(op.Instances) || int(a.GetReason()) > len(op.Reasons) {
			return invalid("assignment", "of %q refers to an instance or a reason that is not in the plan", a.GetWorkload())
		}
	}
	if n := proto.Size(op); n > MaxCommandBytes {
		return invalid("plan", "has %d bytes, at most %d are allowed: send it in parts", n, MaxCommandBytes)
	}
	return nil
}

// checkMark validates the fields that set or clear a drain, a cordon, a pin or a pause.
func checkMark(set bool, expiresInMs int64, markedRevision, term uint64) error {
	switch {
	case set && (markedRevision != 0 || term != 0):
		return invalid("marked_revision", "and term are allowed only when a mark is cleared")
	case !set && expiresInMs != 0:
		return invalid("expires_in", "is allowed only when a mark is set")
	case (markedRevision == 0) != (term == 0):
		return invalid("marked_revision", "and term must be set together")
	}
	return checkDuration("expires_in", expiresInMs, 0, maxMarkExpiry)
}

func checkRecordJob(op *RecordJob) error {
	switch {
	case op.Outcome == OutcomeLost:
		return invalid("outcome", `must not be "lost", which only the cluster records, when a lease ends during a run`)
	case op.Token == 0 && op.Outcome == OutcomeStarted:
		return invalid("token", "is required to start a run, so that the end of the lease can close the run")
	case op.Token == 0 && op.LeaseKey != "":
		return invalid("token", "is required if lease_key is set")
	case op.Token != 0 && op.InstanceId != "":
		return invalid("instance_id", "is allowed only if token is not set")
	case op.Failure != nil && op.Outcome == OutcomeStarted:
		return invalid("failure", "must not be set to start a run")
	case op.RetryAfterMs != 0 && op.Outcome != OutcomeFailed:
		return invalid("retry_after", `is allowed only with the outcome "failed"`)
	case op.Interrupted && (op.Outcome != "" || op.Detail != "" || op.Failure != nil):
		return invalid("interrupted", "is allowed only without an outcome, a detail and a failure")
	case op.LeaseKey != "":
		if err := checkText("lease_key", op.LeaseKey, 1, MaxKeyBytes); err != nil {
			return err
		}
	}
	return first(checkKey(op.Key), checkText("outcome", op.Outcome, 0, MaxOutcomeBytes), checkLines("detail", op.Detail, MaxDetailBytes),
		checkText("instance_id", op.InstanceId, 0, MaxIDBytes), checkJobFailure(op.Failure), checkDuration("retry_after", op.RetryAfterMs, 0, maxRetryDelay))
}

func checkJobFailure(f *JobFailure) error {
	if f == nil {
		return nil
	}
	return first(checkNonZero("failure.count", uint64(f.Count)), checkDuration("failure.retry_delay", f.RetryDelayMs, 0, maxRetryDelay),
		checkText("failure.error_type", f.ErrorType, 1, MaxErrorTypeBytes), checkLines("failure.message", f.Message, MaxDetailBytes))
}

// checkLines is like checkText but allows newlines, tabs and the empty string.
func checkLines(field, s string, high int) error {
	if len(s) > high {
		return invalid(field, "has %d bytes, at most %d are allowed", len(s), high)
	}
	if !utf8.ValidString(s) {
		return invalid(field, "is not valid UTF-8")
	}
	for i, c := range s {
		if unicode.IsControl(c) && c != '\n' && c != '\t' {
			return invalid(field, "has the control character %U at byte %d", c, i)
		}
	}
	return nil
}

// Clip makes s valid for a single-line field of at most limit bytes. It replaces control
// characters with spaces and invalid UTF-8 with "?", and truncates the result.
func Clip(s string, limit int) string {
	return clip(s, limit, false)
}

// ClipLines is like [Clip] but keeps newlines and tabs.
func ClipLines(s string, limit int) string {
	return clip(s, limit, true)
}

func clip(s string, limit int, several bool) string {
	var b strings.Builder
	for _, c := range strings.ToValidUTF8(s, "?") {
		if unicode.IsControl(c) && !(several && (c == '\n' || c == '\t')) {
			c = ' '
		}
		if b.Len()+utf8.RuneLen(c) > limit {
			break
		}
		b.WriteRune(c)
	}
	return b.String()
}

func tooManyWorkloads(n int) error {
	return invalid("workloads", "has %d entries, but a group can have at most %d", n, MaxWorkloads)
}

// partSize returns the encoded size of specs, including length prefixes.
func partSize(specs []*WorkloadSpec) (n int) {
	for _, w := range specs {
		n += specSize(w)
	}
	return n
}

// keysSize is like partSize, for a list of keys.
func keysSize(keys []string) (n int) {
	for _, k := range keys {
		n += len(k) + 4
	}
	return n
}

func patchSize(op *PatchCatalog) int { return keysSize(op.Removed) + partSize(op.Workloads) }
