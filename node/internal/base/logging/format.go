package logging

import (
	"log/slog"
)

// ErrText returns the message of err, or "none" if it is nil.
func ErrText(err error) string {
	if err == nil {
		return "none"
	}
	return err.Error()
}

// WarnIf returns the level of a message that needs action only under a condition.
func WarnIf(needsAction bool) slog.Level {
	if needsAction {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}
