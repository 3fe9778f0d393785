package service

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"
	"unicode"

	"github.com/miwnode/miwnode/fsm"
)

// NotifyVariable names the socket on which systemd receives the state of a service.
const NotifyVariable = "NOTIFY_SOCKET"

const (
	notifyInterval = time.Second
	// startExtension is how long systemd waits for the next message of a node that is starting.
	startExtension = 90 * time.Second
	// maxStatus keeps a message below 4096 bytes, because systemd drops longer ones.
	maxStatus = 3000
)

// NotifySystemd makes Run report the node's readiness to socket, which is the value of
// [NotifyVariable]. It does nothing if socket is empty.
func (s *Service) NotifySystemd(socket string) {
	if socket != "" && !s.simulated {
		s.Go(notifier{s.Node, s.Log, func(message string) error { return sendDatagram(socket, message) }}.run)
	}
}

// notifier implements the protocol of sd_notify(3).
type notifier struct {
	node interface {
		Ready() <-chan struct{}
		ReadyErr() error
	}
	log  *slog.Logger
	send func(message string) error
}

// run reports each change of readiness until ctx is done. It extends the start timeout until
// the node is first ready, because the node's peers may start much later.
func (n notifier) run(ctx context.Context) {
	var last string
	var started, warned bool
	firstReady := n.node.Ready()
	for ctx.Err() == nil {
		unready := n.node.ReadyErr()
		if message := notification(unready, started); message != last || !started {
			if err := n.send(message); err == nil {
				last, started = message, started || unready == nil
			} else if !warned && !errors.Is(err, os.ErrDeadlineExceeded) { // systemd is only busy
				warned = true
				n.log.Warn("cannot report readiness to systemd: make "+NotifyVariable+" reachable, or use Type=exec", "error", err)
			}
		}
		select {
		case <-firstReady:
			firstReady = nil
		case <-time.After(notifyInterval):
		case <-ctx.Done():
		}
	}
	// After STOPPING=1, systemd would kill a node that restarts in place.
	_ = n.send("STATUS=shutting down")
}

// notification returns the message for a result of ReadyErr. started is whether systemd has
// been told that the node is ready.
func notification(unready error, started bool) string {
	if unready == nil {
		return "READY=1\nSTATUS=ready"
	}
	reason := strings.TrimPrefix(unready.Error(), fsm.CodeNotReady.String()+": ")
	// A line break would start another assignment, and systemd ignores invalid UTF-8.
	reason = strings.Join(strings.FieldsFunc(reason, unicode.IsControl), " ")
	status := "STATUS=not ready: " + strings.ToValidUTF8(reason[:min(len(reason), maxStatus)], "")
	if started {
		return status
	}
	return fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\n%s", startExtension.Microseconds(), status)
}

// sendDatagram dials for each message, because systemd may have replaced its socket.
func sendDatagram(socket, message string) error {
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(notifyInterval)); err != nil {
		return err
	}
	_, err = conn.Write([]byte(message))
	return err
}
