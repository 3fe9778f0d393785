package settings

import (
	"errors"
	"testing"

	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

type dataDirError string

func (e dataDirError) Error() string          { return string(e) }
func (dataDirError) Reason() errdetail.Reason { return errdetail.DataDir }

// A data directory error is recognized by its reason, whatever its text, and keeps a path
// that looks like a field name.
func TestAddFieldErrors_KeepsDataDirPath(t *testing.T) {
	b := &Builder{Values: Values{"bind": {Origin: "MIW_BIND"}}}
	b.AddFieldErrors(errors.Join(dataDirError("cannot open /srv/Zone"), errors.New("Bind is invalid")))
	if got, want := errors.Join(b.Errs.List...).Error(), "cannot open /srv/Zone\nMIW_BIND is invalid"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
