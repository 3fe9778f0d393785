package artifact

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
)

// Fill stores the artifact d, of at most limit bytes, unless it is already stored. It calls
// fill to write the missing bytes and, if fill returns nil, verifies the digest.
//
// After ErrMismatch or ErrTooLarge nothing is kept. After any other error the partial content
// is kept, and the next Fill resumes from it. If another Fill of d is in progress, Fill waits
// for it until ctx is done. It never waits for a Put or for a download by a Web.
func (s *Store) Fill(ctx context.Context, d Digest, limit int64, fill func(*Part) error) error {
	return s.runTransfer(ctx, transferKey{digest: d}, func(context.Context) error {
		p, err := s.openPart(d, limit)
		if err != nil {
			return fmt.Errorf("receive artifact: %w", err)
		}
		defer p.f.Close()
		if err = fill(p); err == nil {
			err = p.finish()
		}
		if errors.Is(err, ErrTooLarge) || errors.Is(err, ErrMismatch) || s.Has(d) {
			p.remove() // the part cannot be resumed, or is no longer needed
		}
		return err
	})
}

// download is like Fill for the content of a URL. It writes to a temporary file of its own,
// so it waits only for another download of the same URL, and it keeps nothing after an error.
func (s *Store) download(ctx context.Context, d Digest, url string, limit int64, get func(context.Context, *Part) error) error {
	return s.runTransfer(ctx, transferKey{d, url}, func(ctx context.Context) error {
		f, err := os.CreateTemp(s.dir, tempPattern)
		if err != nil {
			return fmt.Errorf("receive artifact: %w", err)
		}
		defer f.Close()
		p := &Part{s: s, d: d, f: f, limit: limit}
		if err = get(ctx, p); err == nil {
			err = p.finish()
		}
		if err != nil {
			p.remove()
		}
		return err
	})
}

// Part is an incomplete artifact. Only the function that [Store.Fill] calls may use it.
type Part struct {
	s      *Store
	d      Digest
	f      *os.File
	offset int64
	limit  int64
}

func (s *Store) openPart(d Digest, limit int64) (*Part, error) {
	f, err := os.OpenFile(s.Path(d)+partSuffix, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	p := &Part{s: s, d: d, f: f, limit: limit}
	if p.offset, err = f.Seek(0, io.SeekEnd); err == nil && p.offset > limit {
		err = p.Reset()
	}
	if err != nil {
		_ = f.Close()
		return nil, err
	}
	return p, nil
}

// Offset returns the number of bytes received so far.
func (p *Part) Offset() int64 { return p.offset }

// Write implements io.Writer. If b would exceed the limit, Write writes nothing and returns
// ErrTooLarge.
func (p *Part) Write(b []byte) (int, error) {
	if p.offset+int64(len(b)) > p.limit {
		return 0, tooLarge("the content", p.limit)
	}
	n, err := p.f.Write(b)
	p.offset += int64(n)
	return n, err
}

// Reset discards the bytes received so far.
func (p *Part) Reset() error {
	if err := p.f.Truncate(0); err != nil {
		return err
	}
	p.offset = 0
	_, err := p.f.Seek(0, io.SeekStart)
	return err
}

// remove deletes the part. It closes the file first, as Windows requires.
func (p *Part) remove() {
	_ = p.f.Close()
	_ = os.Remove(p.f.Name())
}

// finish verifies the digest and commits the part as the artifact.
func (p *Part) finish() error {
	got, err := digestOf(p.f)
	if err != nil {
		return fmt.Errorf("receive artifact: %w", err)
	}
	if got != p.d {
		return fmt.Errorf("%w: want %s, the content has %s", ErrMismatch, p.d, got)
	}
	if err := p.s.commit(p.f, p.d); err != nil {
		return fmt.Errorf("receive artifact: %w", err)
	}
	return nil
}
