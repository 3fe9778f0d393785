package fsm

import (
	"strings"
	"time"
	"unicode/utf8"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Limits of workers.
const (
	MaxWorkers           = 10_000
	maxRuntimeBytes      = 64
	maxSourceBytes       = 2048
	maxSources           = 32 // sources kept in a worker's history
	MaxWorkerArgs        = 256
	MaxWorkerEnv         = 256
	MaxWorkerArgBytes    = 64 << 10 // arguments and environment together
	maxWorkerConfigBytes = 64 << 10
	MaxWorkerTags        = 50 // keys and values have the same limits as labels
	MaxErrorTypeBytes    = 64
	MaxWorkerErrorBytes  = 1024
	maxMemberRuntimes    = 1_000    // runtimes that one instance may declare
	maxAllWorkers        = 64 << 20 // total bytes of all worker records
	minStallTimeout      = 100 * time.Millisecond
	maxStallTimeout      = 366 * 24 * time.Hour

	workerIDBytes = 27
)

func checkWorkerOp(op Op) error {
	switch op := op.(type) {
	case *CreateWorker:
		return checkCreateWorker(op)
	case *StartWorker:
		return first(checkWorkerID(op.WorkerId), checkAuthor(op.By, ""))
	case *StopWorker:
		return first(checkWorkerID(op.WorkerId), checkAuthor(op.By, ""))
	case *ReloadWorker:
		if op.Source == "" && op.Sha256 != "" {
			return invalid("sha256", "is allowed only together with a new source")
		}
		if op.Source != "" {
			if err := checkSource(op.Source, op.Sha256); err != nil {
				return err
			}
		}
		return first(checkWorkerID(op.WorkerId), checkAuthor(op.By, ""), checkSettingsChange(op.Settings))
	case *DeleteWorker:
		return first(checkWorkerID(op.WorkerId), checkAuthor(op.By, ""))
	case *SetWorkerTags:
		return first(checkWorkerID(op.WorkerId), checkTags(op.Tags), checkAuthor(op.By, ""))
	case *BeginLoad:
		return first(checkWorkerID(op.WorkerId), checkNonZero("token", op.Token))
	case *FinishLoad:
		if op.Size < 0 {
			return invalid("size", "is %d, must not be negative", op.Size)
		}
		if !op.Ok && (op.Sha256 != "" || op.Size != 0) {
			return invalid("sha256", "and size are allowed only if the load succeeded")
		}
		return first(checkWorkerID(op.WorkerId), checkNonZero("attempt", op.Attempt), checkOptionalDigest(op.Sha256), checkOutcome(op.Ok, op.ErrorType, op.Message))
	case *FinishRun:
		return first(checkWorkerID(op.WorkerId), checkNonZero("token", op.Token), checkNonZero("attempt", op.Attempt), checkOutcome(op.Ok, op.ErrorType, op.Message))
	}
	return invalid("op", "is unknown")
}

func checkRestart(policy string) error {
	switch policy {
	case "", RestartOnFailure, RestartAlways, RestartNever:
		return nil
	}
	return invalid("restart", "is unknown, must be %s, %s or %s", RestartOnFailure, RestartAlways, RestartNever)
}

func checkCreateWorker(op *CreateWorker) error {
	if err := checkRestart(op.Restart); err != nil {
		return err
	}
	if op.StallTimeoutMs != 0 {
		if err := checkDuration("stall_timeout", op.StallTimeoutMs, minStallTimeout, maxStallTimeout); err != nil {
			return err
		}
	}
	if strings.TrimSpace(op.Name) == "" {
		return invalid("name", "must not be blank")
	}
	return first(checkWorkerID(op.WorkerId), checkText("name", op.Name, 1, MaxNameBytes), checkRuntimeName(op.Runtime), checkSource(op.Source, op.Sha256),
		checkArgs(op.Args, op.Env), checkConfig(op.Config), checkTags(op.Tags), checkAuthor(op.By, ""))
}

// checkWorkerID requires the format of a random ID, because a chosen ID might be reused.
func checkWorkerID(s string) error {
	if len(s) != workerIDBytes || s[0] != 'w' || strings.Trim(s[1:], "abcdefghijklmnopqrstuvwxyz234567") != "" {
		return invalid("worker_id", `must be "w" followed by 26 lower-case base32 characters`)
	}
	return nil
}

// checkRuntimeName excludes the colon, which separates the runtime from a function name.
func checkRuntimeName(s string) error {
	if err := checkText("runtime", s, 1, maxRuntimeBytes); err != nil {
		return err
	}
	if strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789_-") != "" {
		return invalid("runtime", "may contain only a to z, 0 to 9, _ and -")
	}
	return nil
}

func checkSource(source, sha256 string) error {
	if err := first(checkText("source", source, 1, maxSourceBytes), checkOptionalDigest(sha256)); err != nil {
		return err
	}
	digest, ok := strings.CutPrefix(source, "sha256:")
	if !ok {
		return nil
	}
	if !hexDigest(digest) {
		return invalid("source", "must have 64 hexadecimal digits in lower case after sha256:")
	}
	if sha256 != "" && sha256 != digest {
		return invalid("sha256", "differs from the digest in source")
	}
	return nil
}

func hexDigest(s string) bool { return len(s) == 64 && strings.Trim(s, "0123456789abcdef") == "" }

func checkOptionalDigest(s string) error {
	if s == "" || hexDigest(s) {
		return nil
	}
	return invalid("sha256", "must be 64 hexadecimal digits in lower case")
}

func checkArgs(args []string, env []*fsmpb.Label) error {
	if len(args) > MaxWorkerArgs {
		return invalid("args", "has %d entries, at most %d are allowed", len(args), MaxWorkerArgs)
	}
	if len(env) > MaxWorkerEnv {
		return invalid("env", "has %d variables, at most %d are allowed", len(env), MaxWorkerEnv)
	}
	size := 0
	for _, a := range args {
		if err := checkLines("args", a, MaxWorkerArgBytes); err != nil {
			return err
		}
		size += len(a)
	}
	for i, l := range env {
		if err := checkEnvKey(l.GetKey()); err != nil {
			return err
		}
		if err := checkLines("env "+l.Key, l.Value, MaxWorkerArgBytes); err != nil {
			return err
		}
		if i > 0 && env[i-1].Key >= l.Key {
			return invalid("env", "must be sorted by key and have no duplicate keys")
		}
		size += len(l.Key) + len(l.Value)
	}
	if size > MaxWorkerArgBytes {
		return invalid("args", "and env have %d bytes together, at most %d are allowed", size, MaxWorkerArgBytes)
	}
	return nil
}

func checkEnvKey(key string) error {
	err := checkText("env key", key, 1, MaxLabelKeyBytes)
	if err == nil && strings.Contains(key, "=") {
		return invalid("env key", "must not contain an equals sign: %q", key)
	}
	return err
}

func checkConfig(config []byte) error {
	switch {
	case len(config) == 0:
		return nil
	case len(config) > maxWorkerConfigBytes:
		return invalid("config", "has %d bytes, at most %d are allowed", len(config), maxWorkerConfigBytes)
	case !utf8.Valid(config):
		return invalid("config", "is not valid UTF-8")
	case !validJSON(config):
		return invalid("config", "is not valid JSON")
	}
	return nil
}

func checkTags(tags []*fsmpb.Label) error {
	if len(tags) > MaxWorkerTags {
		return invalid("tags", "has %d entries, at most %d are allowed", len(tags), MaxWorkerTags)
	}
	for i, l := range tags {
		if err := checkText("tag key", l.GetKey(), 1, MaxLabelKeyBytes); err != nil {
			return err
		}
		if err := checkText("tag "+l.GetKey(), l.GetValue(), 0, MaxLabelValueBytes); err != nil {
			return err
		}
		if i > 0 && tags[i-1].GetKey() >= l.GetKey() {
			return invalid("tags", "must be sorted by key and have no duplicate keys")
		}
	}
	return nil
}

// checkOutcome requires an error type for a failure, and no error fields for a success.
func checkOutcome(ok bool, errorType, message string) error {
	if ok && (errorType != "" || message != "") {
		return invalid("error_type", "and message are allowed only for a failure")
	}
	if ok {
		return nil
	}
	return first(checkText("error_type", errorType, 1, MaxErrorTypeBytes), checkLines("message", message, MaxWorkerErrorBytes))
}

// checkRuntimes validates the runtimes that a member declares.
func checkRuntimes(runtimes []string) error {
	if len(runtimes) > maxMemberRuntimes {
		return invalid("runtimes", "has %d entries, at most %d are allowed", len(runtimes), maxMemberRuntimes)
	}
	size := 0
	for i, r := range runtimes {
		if err := checkProvided(r); err != nil {
			return err
		}
		if i > 0 && runtimes[i-1] >= r {
			return invalid("runtimes", "must be sorted and have no duplicates, but %q is out of order or repeated", r)
		}
		if size += len(r) + 4; size > maxPartBytes {
			return invalid("runtimes", "have at least %d bytes together, at most %d are allowed", size, maxPartBytes)
		}
	}
	return nil
}

func checkProvided(s string) error {
	name, function, of := strings.Cut(s, ":")
	if err := checkRuntimeName(name); err != nil {
		return err
	}
	if of != (name == RuntimeFunc) {
		return invalid("runtimes", "must be runtime names or func:<name>, but one is %q", s)
	}
	if of {
		return checkText("runtimes: function", function, 1, maxSourceBytes)
	}
	return nil
}

// checkReserved refuses commands that would use WorkersGroup as an ordinary group, or declare
// runtimes in another group.
func checkReserved(op Op) error {
	switch op := op.(type) {
	case *PutGroup:
		if op.Group == WorkersGroup {
			return invalid("group", `must not be "%s", which is reserved for workers; choose another name`, WorkersGroup)
		}
	case *DeleteGroup:
		if op.Group == WorkersGroup {
			return invalid("group", `must not be "%s", which is reserved for workers and cannot be deleted`, WorkersGroup)
		}
	case *JoinGroup:
		if (op.Group == WorkersGroup) != (len(op.Runtimes) > 0) {
			return invalid("runtimes", `are required to join the group "%s", and are not allowed in any other group`, WorkersGroup)
		}
	}
	return nil
}
