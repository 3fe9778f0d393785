package execrt

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/miwnode/miwnode/coord/worker"
)

// image is an executable copy of some code, shared by all workers with that digest.
type image struct {
	digest string
	path   string
	users  int // guarded by Runtime.mu

	lock chan struct{} // semaphore of one, held while the copy is made
	made bool          // guarded by lock
}

// acquireImage returns the image for code, and creates it if necessary.
func (r *Runtime) acquireImage(ctx context.Context, code worker.Code) (*image, error) {
	r.mu.Lock()
	img := r.images[code.SHA256()]
	if img == nil {
		img = &image{digest: code.SHA256(), path: filepath.Join(r.cfg.Dir, code.SHA256()), lock: make(chan struct{}, 1)}
		r.images[img.digest] = img
	}
	img.users++
	r.mu.Unlock()
	if err := img.make(ctx, code); err != nil {
		return nil, errors.Join(err, r.releaseImage(img))
	}
	return img, nil
}

// releaseImage releases one use of an image, and removes the file after the last.
func (r *Runtime) releaseImage(img *image) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if img.users--; img.users > 0 {
		return nil
	}
	delete(r.images, img.digest)
	if err := os.Remove(img.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (img *image) make(ctx context.Context, code worker.Code) error {
	select {
	case img.lock <- struct{}{}:
		defer func() { <-img.lock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if img.made {
		return nil
	}
	f, err := code.Open()
	if err != nil {
		return err
	}
	defer f.Close()
	to, err := os.OpenFile(img.path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o700)
	if err != nil {
		return worker.Errorf(worker.TypeLoadFailed, "make an executable copy: %w", err)
	}
	defer to.Close()
	if _, err := io.Copy(to, contextReader{ctx, f}); err != nil {
		return worker.Errorf(worker.TypeLoadFailed, "make an executable copy: %w", err)
	}
	if err := checkExecutable(to); err != nil {
		return err
	}
	// Make the file read-only, for the worker too.
	if err := errors.Join(to.Chmod(0o500), to.Close()); err != nil {
		return worker.Errorf(worker.TypeLoadFailed, "make an executable copy: %w", err)
	}
	img.made = true
	return nil
}

// contextReader reads from r until ctx is done.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r contextReader) Read(b []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	return r.r.Read(b)
}
