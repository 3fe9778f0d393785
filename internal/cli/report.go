package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// ExitCodeOf returns the exit code for err.
func ExitCodeOf(err error) int {
	if exit, ok := errors.AsType[*exitError](err); ok {
		return exit.Code
	}
	if _, ok := errors.AsType[*apiclient.UnreachableError](err); ok {
		return ExitUnreachable
	}
	switch fsm.CodeOf(err) {
	case fsm.CodeNoQuorum, fsm.CodeNotReady, fsm.CodeClosing, fsm.CodeUncertain:
		return ExitUnreachable
	case fsm.CodeInvalidArgument:
		return ExitUsage
	case fsm.CodeWaitTimeout:
		return ExitWaitTimeout
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return ExitUnreachable
	}
	return ExitFailed
}

// Report prints err and a hint on one line, or one line each for joined errors. It returns
// the exit code.
func Report(w io.Writer, cmd *cobra.Command, err error) int {
	code := ExitCodeOf(err)
	if exit, ok := errors.AsType[*exitError](err); ok && exit.Err == nil {
		return code
	}
	for _, e := range Flatten(err) {
		line := strings.Join(strings.Fields(ErrorText(e)), " ")
		if hint := hintFor(e); hint != "" && !(cmd.Name() == "status" && fsm.CodeOf(e) == fsm.CodeNotReady) { // that hint suggests running status
			line += "; " + hint
		}
		_ = PrintLine(w, "%s: %s", cmd.CommandPath(), line)
	}
	return code
}

// ErrorText returns the message of err with the error code spelled as words: "no quorum"
// instead of "no_quorum".
func ErrorText(err error) string {
	text := err.Error()
	if apiErr, ok := errors.AsType[*fsm.Error](err); ok {
		name := apiErr.Code.String()
		text = strings.Replace(text, name, strings.ReplaceAll(name, "_", " "), 1)
	}
	if strings.Contains(text, "HTTP request to an HTTPS server") {
		return "the node uses TLS: use https:// in --addr, and pass its CA with --tls-ca"
	}
	return text
}

// hintFor returns advice on how to resolve err, or "" if there is none.
func hintFor(err error) string {
	if un, ok := errors.AsType[*apiclient.UnreachableError](err); ok {
		if errors.Is(err, context.DeadlineExceeded) {
			return "the node did not respond in time: increase --timeout or check its log"
		}
		if _, is := errors.AsType[*tls.CertificateVerificationError](err); is {
			return "pass the CA that signed its certificate with --tls-ca, and use a host name that the certificate lists"
		}
		if errors.Is(err, http.ErrSchemeMismatch) {
			return "the node does not use TLS: use http://"
		}
		if strings.Contains(un.Addr, "://") {
			return "check --addr and that the node is running"
		}
		if IsSocketDenied(err) {
			return "run this as the node's user, or as a member of the group that the node was given with --socket-group; the directories above the socket must let you through"
		}
		return "start a node here with miwnode start, or select one with --data-dir or --addr"
	}
	reason := errdetail.ReasonOf(err)
	if reason == errdetail.IDConflict || reason == errdetail.LostToRival || reason == errdetail.ShortOfCPU ||
		strings.Contains(err.Error(), "miwnode recover on a survivor") || strings.Contains(err.Error(), "automatic recovery") {
		return "" // the message includes the remedy
	}
	switch fsm.CodeOf(err) {
	case fsm.CodeNoQuorum:
		if reason == errdetail.NoCluster { // there never was a quorum to lose
			return ""
		}
		return "restart a majority of the voters (see miwnode members); if they are permanently lost, see miwnode recover --help and docs/recovery.md"
	case fsm.CodeNotReady:
		return "wait until miwnode status reports ready, or try another node with --addr"
	case fsm.CodeClosing:
		return "try another node with --addr"
	case fsm.CodeUncertain:
		return "check whether the request took effect before you retry"
	case fsm.CodeUnauthenticated:
		return "pass the node's token with --api-token-file"
	case fsm.CodeOverloaded:
		return "try again later"
	}
	return ""
}

// IsSocketDenied reports whether this user may not connect to the node's socket.
func IsSocketDenied(err error) bool {
	un, ok := errors.AsType[*apiclient.UnreachableError](err)
	return ok && !strings.Contains(un.Addr, "://") && errors.Is(err, fs.ErrPermission)
}

// IsTransient reports whether err may clear without intervention: an unreachable node, a
// lost quorum or an overloaded node.
func IsTransient(err error) bool {
	if _, is := errors.AsType[*tls.CertificateVerificationError](err); is || errors.Is(err, http.ErrSchemeMismatch) || IsSocketDenied(err) {
		return false
	}
	return ExitCodeOf(err) == ExitUnreachable || fsm.CodeOf(err) == fsm.CodeOverloaded
}
