// Package consumer is an example that distributes the partitions of a queue over the replicas
// of a service. Each partition is read by one replica at a time.
//
// consumer_test.go tests it against crashes and deploys with package miwtest.
package consumer

import (
	"context"

	"github.com/miwnode/miwnode"
)

// Queue is the source of messages.
type Queue interface {
	// Next waits for the message at the offset of the partition.
	Next(ctx context.Context, partition string, offset int) (string, error)
	// Offset returns the offset at which reading the partition resumes.
	Offset(ctx context.Context, partition string) (int, error)
	// Commit stores the offset. It rejects a token lower than one it has seen, because that
	// sender has lost its lease.
	Commit(ctx context.Context, partition string, offset int, token uint64) error
}

// Handler processes a message. A message is delivered again if its replica dies before the
// offset is committed.
type Handler func(ctx context.Context, l *miwnode.Lease, partition, message string) error

// Declare makes the replica read its share of the partitions once app runs.
func Declare(app *miwnode.App, partitions []string, q Queue, handle Handler) {
	app.Group("queue", partitions, func(ctx context.Context, partition string, l *miwnode.Lease) error {
		return read(ctx, partition, l, q, handle)
	})
}

// read handles the messages of one partition until the lease is drained or lost.
func read(ctx context.Context, partition string, l *miwnode.Lease, q Queue, handle Handler) error {
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	go func() { // a drain cancels the wait for a message, but not its handling
		select {
		case <-l.Draining():
			stop()
		case <-waiting.Done():
		}
	}()
	offset, err := q.Offset(ctx, partition)
	if err != nil {
		return err
	}
	for {
		m, err := q.Next(waiting, partition, offset)
		if waiting.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if !l.Valid() {
			return context.Cause(ctx)
		}
		if err := handle(ctx, l, partition, m); err != nil {
			return err
		}
		offset++
		if err := q.Commit(ctx, partition, offset, l.Token()); err != nil {
			return err
		}
	}
}
