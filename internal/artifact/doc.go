// Package artifact stores worker code by content digest and downloads it over https. It is for
// programs that assemble a node or a worker catalog themselves. Applications do not need it,
// because miwnode.App sets it up.
//
// # Overview
//
// A [Store] is a directory of files, each named by its SHA-256. [Store.Put] stores an
// upload, [Store.Import] a local file, and [Store.Fill] content that arrives in parts:
//
//	store, err := artifact.Open("data/artifacts")
//	digest, size, err := store.Import("./script.sh")
//	f, err := store.Open(digest)
//
// A [Web] fetches https URLs into a Store.
//
// # Guarantees
//
//   - A file gets its digest as its name only after it is verified and synced to disk.
//     [Store.Open] verifies it again and removes a damaged file, so that it can be
//     fetched again.
//   - Size limits are enforced as bytes arrive: [MaxUpload] for uploads and [MaxSize]
//     for everything else.
//   - A Web uses only https and, by default, connects only to public internet
//     addresses. It checks the address it dials, after name resolution and on every
//     redirect. It ignores proxy settings in the environment, sends no credentials and
//     aborts a stalled transfer.
//   - Directories have mode 0700 and files 0600.
//
// A Store has no size limit of its own. [Store.Sweep] removes the artifacts that the
// caller no longer needs, and [Store.PutIf] lets the caller enforce a limit.
//
// # Concurrency
//
// All methods are safe for concurrent use. Callers that fetch the same artifact from
// the same URL, or with Fill, share one transfer. Different sources do not wait for
// each other, and the first to finish cancels the other downloads. Only one process
// may use a directory; for a node, the lock on its data directory ensures that.
//
// # Errors
//
// [ErrNotFound], [ErrMismatch], [ErrTooLarge] and [ErrRefused] are permanent: the same
// call fails again until something else changes. Other errors come from the disk, the
// network or the context, and a retry may succeed.
package artifact
