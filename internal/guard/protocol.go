//go:build linux

package guard

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
)

// protocolVersion is checked in the handshake, although both ends are always the same binary.
const protocolVersion = 1

const (
	frameHeader = 4 // length of what follows, big endian
	maxFrame    = 16 << 20
	maxRights   = 8 // descriptors sent with one write
)

// message is one frame in either direction: exactly one field is set.
type message struct {
	// To the guard.
	Init   *initMessage   `json:"init,omitempty"`
	Spawn  *spawnMessage  `json:"spawn,omitempty"`
	Signal *signalMessage `json:"signal,omitempty"`
	Stop   *stopMessage   `json:"stop,omitempty"`
	Feed   *feedMessage   `json:"feed,omitempty"`
	Leave  *struct{}      `json:"leave,omitempty"`

	// To the node.
	Ready   *readyMessage   `json:"ready,omitempty"`
	Failed  *failedMessage  `json:"failed,omitempty"`
	Started *startedMessage `json:"started,omitempty"`
	Refused *refusedMessage `json:"refused,omitempty"`
	Paused  *pausedMessage  `json:"paused,omitempty"`
	Reaped  *reapedMessage  `json:"reaped,omitempty"`
	Ended   *endedMessage   `json:"ended,omitempty"`
	Fed     *fedMessage     `json:"fed,omitempty"`
	Note    *logMessage     `json:"note,omitempty"`
	Term    *struct{}       `json:"term,omitempty"` // the guard got SIGTERM or SIGINT
}

type initMessage struct {
	Version    int       `json:"version"`
	Dir        rawString `json:"dir,omitempty"`
	Inherit    bool      `json:"inherit,omitempty"`
	Mark       string    `json:"mark,omitempty"` // used if there is no data directory
	Owner      int       `json:"owner"`
	OwnerStart uint64    `json:"owner_start"`
	Notes      logStyle  `json:"notes"`
}

// rawString is a string that keeps its bytes in JSON even if they are not valid UTF-8.
type rawString string

func (s rawString) MarshalText() ([]byte, error) {
	return base64.StdEncoding.AppendEncode(nil, []byte(s)), nil
}

func (s *rawString) UnmarshalText(text []byte) error {
	b, err := base64.StdEncoding.AppendDecode(nil, text)
	*s = rawString(b)
	return err
}

func convert[To, From ~string](list []From) []To {
	out := make([]To, len(list))
	for i, v := range list {
		out[i] = To(v)
	}
	return out
}

// rawSession is a Session that keeps the bytes of its file names in JSON.
type rawSession Session

func (s *rawSession) MarshalText() ([]byte, error) {
	var b bytes.Buffer
	err := gob.NewEncoder(&b).Encode((*Session)(s))
	return base64.StdEncoding.AppendEncode(nil, b.Bytes()), err
}

func (s *rawSession) UnmarshalText(text []byte) error {
	return gob.NewDecoder(base64.NewDecoder(base64.StdEncoding, bytes.NewReader(text))).Decode((*Session)(s))
}

// spawnMessage is sent with one descriptor for each element of Files.
type spawnMessage struct {
	Run             uint64        `json:"run"`
	Path            rawString     `json:"path"`
	Argv            []rawString   `json:"argv"`
	Env             []rawString   `json:"env"`
	Dir             rawString     `json:"dir"`                  // empty for that of the guard
	Files           []int         `json:"files"`                // their numbers in the command
	Foreground      bool          `json:"foreground,omitempty"` // give the command the terminal
	Key             string        `json:"key,omitempty"`
	Token           uint64        `json:"token,omitempty"`
	Budget          time.Duration `json:"budget"`
	Linger          time.Duration `json:"linger,omitempty"`
	LingerAfterTerm time.Duration `json:"linger_after_term,omitempty"`
}

// files returns the number of descriptors sent with the message.
func (m message) files() int {
	if m.Spawn == nil {
		return 0
	}
	return len(m.Spawn.Files)
}

type signalMessage struct {
	Run    uint64 `json:"run"`
	Signal int    `json:"signal"`
}

type stopMessage struct {
	Run    uint64        `json:"run"`
	Budget time.Duration `json:"budget"` // 0 kills at once
}

type feedMessage struct {
	Seq     uint64        `json:"seq"`
	At      time.Duration `json:"at"` // when it was made
	StopAt  time.Duration `json:"stop_at"`
	KillAt  time.Duration `json:"kill_at"`
	Session *rawSession   `json:"session,omitempty"`
}

type readyMessage struct {
	Mark  string `json:"mark"`
	Start uint64 `json:"start"` // of the guard process
}

type failedMessage struct {
	Reason string `json:"reason"`
	InUse  bool   `json:"in_use,omitempty"`
}

type startedMessage struct {
	Run   uint64 `json:"run"`
	PID   int    `json:"pid"`
	Start uint64 `json:"start"`
	SID   int    `json:"sid"`
}

// Values of refusedMessage.Why.
const (
	refusedCommand = "command" // Code holds a shell exit code
	refusedNotFed  = "not_fed"
	refusedRecord  = "record"
	refusedSystem  = "system"
)

type refusedMessage struct {
	Run    uint64 `json:"run"`
	Why    string `json:"why"`
	Code   int    `json:"code,omitempty"`
	Reason string `json:"reason"`
}

// pausedMessage reports, for job control, that the command itself was suspended or has exited.
type pausedMessage struct {
	Run    uint64 `json:"run"`
	Exited bool   `json:"exited,omitempty"`
	Signal int    `json:"signal,omitempty"` // the signal that caused it
}

// reapedMessage reports the CPU time of a process of the run that has left /proc.
type reapedMessage struct {
	Run uint64        `json:"run"`
	CPU time.Duration `json:"cpu"`
}

type endedMessage struct {
	Run     uint64   `json:"run"`
	Status  Status   `json:"status"`
	Stopped []string `json:"stopped,omitempty"` // see Process.StoppedDescendants
}

type fedMessage struct {
	Seq uint64 `json:"seq"`
}

type logMessage struct {
	At    time.Time  `json:"at"` // set by the guard, because the node may read the message much later
	Level slog.Level `json:"level"`
	Text  string     `json:"text"`
	Attrs []string   `json:"attrs,omitempty"` // key, value, key, value
}

// logStyle describes how the guard logs to stderr after the node is gone.
type logStyle struct {
	Level slog.Level `json:"level"` // minimum level
	JSON  bool       `json:"json,omitempty"`
}

// noLevel is above all levels.
const noLevel slog.Level = 1 << 10

// styleTimeout is how long Start waits for the Enabled method of a user's handler.
const styleTimeout = 500 * time.Millisecond

// styleOf determines the level and format of a logger.
func styleOf(l *slog.Logger) logStyle {
	if l == nil {
		return logStyle{Level: slog.LevelWarn}
	}
	h, least := asynclog.Unwrap(l), noLevel
	s := logStyle{Level: slog.LevelWarn}
	_, s.JSON = h.(*slog.JSONHandler)
	answered := asynclog.Within(styleTimeout, func() {
		for _, level := range []slog.Level{slog.LevelError, slog.LevelWarn, slog.LevelInfo, slog.LevelDebug} {
			if h.Enabled(context.Background(), level) {
				least = level
			}
		}
	})
	if answered {
		s.Level = least
	}
	return s
}

// logger returns a logger of that style.
func (s logStyle) logger(w io.Writer) *slog.Logger {
	opts := &slog.HandlerOptions{Level: s.Level}
	if s.JSON {
		return asynclog.Wrap(slog.New(slog.NewJSONHandler(w, opts)))
	}
	return asynclog.Wrap(slog.New(slog.NewTextHandler(w, opts)))
}

var errFrame = errors.New("malformed frame")

// appendFrame encodes a message with its length.
func appendFrame(b []byte, m message) ([]byte, error) {
	body, err := json.Marshal(m)
	if err != nil {
		return b, err
	}
	if len(body) > maxFrame {
		return b, fmt.Errorf("message of %d bytes exceeds the limit of %d", len(body), maxFrame)
	}
	b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
	return append(b, body...), nil
}

// cutFrame removes the first complete message from b. ok is false if more bytes are needed.
func cutFrame(b []byte) (m message, rest []byte, ok bool, err error) {
	if len(b) < frameHeader {
		return m, b, false, nil
	}
	n := int(binary.BigEndian.Uint32(b))
	if n > maxFrame {
		return m, b, false, fmt.Errorf("%w: length %d", errFrame, n)
	}
	if len(b) < frameHeader+n {
		return m, b, false, nil
	}
	if err := json.Unmarshal(b[frameHeader:frameHeader+n], &m); err != nil {
		return m, b, false, fmt.Errorf("%w: %w", errFrame, err)
	}
	return m, b[frameHeader+n:], true, nil
}
